import Foundation
import Testing

@Suite("Type names")
struct TypeNamesTests {
    /// A declaration that starts in the first column, up to its name.
    private static let declaration =
        "^(@[A-Za-z]+(\\([^)]*\\))? )*([a-z]+ )*(actor|class|enum|protocol|struct|typealias) [A-Za-z0-9_]+"

    @Test("no two top-level types share a name, so that a search or a document that names one finds only that one")
    func namesAreUnique() throws {
        let (_, output) = try Repository.run([
            "grep", "-roE", "--include=*.swift", "--exclude-dir=Generated", Self.declaration, "Sources",
        ])
        let byName = Dictionary(grouping: output.split(separator: "\n")) { $0.split(separator: " ").last }
        #expect(byName["FetchEngine"]?.count == 1, "the search must find declarations")
        #expect(byName.values.filter { $0.count > 1 }.flatMap { $0 }.sorted() == [])
    }
}
