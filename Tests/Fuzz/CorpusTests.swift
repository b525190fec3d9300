import Foundation
import Testing

/// Runs the fuzz targets on their committed inputs, which include everything that fuzzing has found.
@Suite("Fuzz corpus")
struct CorpusTests {
    private static let root: URL = URL(filePath: #filePath).deletingLastPathComponent().appending(path: "Corpus")

    /// `TARGET/FILE`.
    private static let inputs: [String] = ((try? FileManager.default.subpathsOfDirectory(atPath: root.path)) ?? [])
        .filter { $0.contains("/") }.sorted()

    private static func targetName(of input: String) -> String { String(input.prefix { $0 != "/" }) }

    @Test("every target has inputs, and every input has one target")
    func corpusIsComplete() {
        #expect(fuzzTargets.map(\.name).sorted() == Set(Self.inputs.map(Self.targetName)).sorted())
    }

    /// A broken invariant ends the process. The last test case that started names the input.
    @Test("an input breaks no invariant", .serialized, arguments: inputs)
    func replay(input: String) async throws {
        let target = try #require(fuzzTargets.first { $0.name == Self.targetName(of: input) })
        let bytes = Array(try Data(contentsOf: Self.root.appending(path: input)))
        switch target.body {
        case .direct(let run): run(bytes)
        case .suspending(let run): await run(bytes)
        }
    }
}
