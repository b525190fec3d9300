import Foundation
import Testing

@Suite("Citations lead somewhere")
struct CitationsTests {
    private static let kernel = "docs/internals/kernel.md"

    /// Every text that people write: sources, tests, scripts, units, charts and documents.
    private func texts() throws -> [(file: String, text: String)] {
        let others = Repository.scriptFolders.flatMap { Repository.files(in: $0, ending: [""]) }
        let files = Set(Repository.swiftFiles + Repository.documents + others).sorted()
        #expect(files.count > 500, "the walk over the repository found too little")
        // Directories and measurements are no texts.
        return files.filter { !$0.hasSuffix(".json") }.compactMap { file in
            (try? Repository.text(file)).map { (file, Citations.flattened($0)) }
        }
    }

    @Test("every law and invariant that is cited stands in docs/internals/kernel.md")
    func lawsAndInvariantsExist() throws {
        let sections = Sections(try Repository.text(Self.kernel)).all.map(\.heading)
        let laws = sections.filter { $0.hasPrefix("Law ") }.flatMap { Citations.laws(in: $0) }
        let invariants = sections.filter { $0.hasPrefix("I") }.flatMap { Citations.invariants(in: $0) }
        #expect(laws == Array(1...laws.count) && invariants == Array(1...invariants.count), "numbered in order")
        var wrong: [Finding] = []
        for (file, text) in try texts() {
            for law in Citations.laws(in: text) where !laws.contains(law) {
                wrong.append(Finding(file: file, line: 0, what: "cites law \(law)"))
            }
            for invariant in Citations.invariants(in: text) where !invariants.contains(invariant) {
                wrong.append(Finding(file: file, line: 0, what: "cites invariant \(invariant)"))
            }
        }
        #expect(wrong == [], "not in \(Self.kernel)")
    }

    @Test("every law and invariant has a test")
    func lawsAndInvariantsAreTested() throws {
        let sections = Sections(try Repository.text(Self.kernel)).all
        for (heading, text) in sections where heading.hasPrefix("Law ") || !Citations.invariants(in: heading).isEmpty {
            #expect(!Citations.tests(in: text).isEmpty, "\(heading)")
        }
    }

    @Test("tests that documents name exist")
    func testsExist() throws {
        var suites: [String: [String]] = [:]
        for file in Repository.files(in: "Tests", ending: ["Tests.swift"]) {
            let name = file.split(separator: "/").last?.dropLast(".swift".count) ?? ""
            suites[String(name), default: []].append(file)
        }
        var count = 0
        for document in Repository.documents {
            for name in Citations.tests(in: try Repository.text(document)) {
                count += 1
                let isThere = try suites[name.suite, default: []].contains { file in
                    try Repository.text(file).contains("func \(name.test)(")
                }
                #expect(isThere, "\(document) names \(name.suite).\(name.test)")
            }
        }
        #expect(count > 80, "the documents name their tests")
    }

    @Test("documents and sections that are cited exist")
    func documentsExist() throws {
        var sections: [String: Sections] = [:]
        for document in Repository.documents { sections[document] = Sections(try Repository.text(document)) }
        var broken: [Finding] = []
        for (file, text) in try texts() {
            for cited in Citations.documents(in: text) {
                let found = sections[cited.path]
                if found == nil { broken.append(Finding(file: file, line: 0, what: "points to \(cited.path)")) }
                if let found, let anchor = cited.anchor, !found.hasAnchor(anchor) {
                    broken.append(Finding(file: file, line: 0, what: "points to \(cited.path)#\(anchor)"))
                }
                if let found, let section = cited.section, !found.contains(section) {
                    broken.append(Finding(file: file, line: 0, what: "points to \(cited.path), \"\(section)\""))
                }
            }
        }
        for document in Repository.documents {
            let folder = document.split(separator: "/").dropLast().joined(separator: "/")
            for link in Citations.anchors(in: try Repository.text(document)) {
                let path = link.path.isEmpty ? document : Repository.normalised(folder + "/" + link.path)
                if sections[path]?.hasAnchor(link.anchor) == false {
                    broken.append(Finding(file: document, line: 0, what: "link to \(path)#\(link.anchor)"))
                }
            }
        }
        #expect(broken == [])
    }

    @Test("the checks find what they look for")
    func checksCanFail() {
        #expect(Citations.laws(in: "laws 3 and 4, by-law 5. Law 6") == [3, 4, 5, 6])
        #expect(Citations.invariants(in: "(I2) and I\u{34}2, not MI5") == [2, 42])
        let flat = Citations.flattened("/// as in docs/a\u{2D}b.md,\n    /// \"C d\". See docs/e/f\u{2E}md#g-h.")
        #expect(
            Citations.documents(in: flat) == [
                .init(path: "docs/a\u{2D}b.md", section: "C d"), .init(path: "docs/e/f\u{2E}md", anchor: "g-h"),
            ])
        #expect(Citations.anchors(in: "[a](b.md#c) [d](#e) [f](https://g/#h)").map(\.anchor) == ["c", "e"])
        #expect(Citations.tests(in: "`ATests.b`, `C.d`").map(\.test) == ["b"])
        let sections = Sections("# One, `two`\n**Three.** four\n```\n# five\n```")
        #expect(sections.hasAnchor("one-two") && sections.contains("Three") && !sections.contains("five"))
    }
}
