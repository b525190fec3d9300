import Foundation
import Testing

/// `CHUNKD_TEST_SEED` repeats every random test, so no test may use the system's generator.
@Suite("Seeds")
struct SeedTests {
    /// These files choose a seed, or a port or device number that must differ between concurrent runs.
    private static let exempt: Set<String> = [
        "Tests/Support/TestSupport/SeededGenerator.swift", "Tests/Support/TestSupport/ProcessFixture.swift",
        "Tests/Swift/KernelTests/GateHarness.swift", "Tests/Swift/RepositoryTests/SeedTests.swift",
    ]

    /// The lines that use the system's generator, by name or by leaving out `using:`.
    private static func unseededSwift(in text: String) throws -> [Int] {
        let code: String = text.split(separator: "\n", omittingEmptySubsequences: false)
            .map { Tidiness.withoutCommentOrStrings($0) }.joined(separator: "\n")
        let call = try Regex(
            #"SystemRandomNumberGenerator|\.random\(\s*in:|Bool\.random\(|\.(?:shuffled?|randomElement)\("#)
        return code.matches(of: call).compactMap { match in
            var depth: Int = 1
            let arguments: Substring = code[match.range.upperBound...].prefix { character in
                depth += character == "(" ? 1 : character == ")" ? -1 : 0
                return depth > 0
            }
            let isSeeded: Bool = code[match.range].hasPrefix("System") ? false : arguments.contains("using:")
            return isSeeded ? nil : code[..<match.range.lowerBound].count { $0 == "\n" } + 1
        }
    }

    /// The lines that use the global generator of Python's `random`, or create one without a seed.
    private static func unseededPython(in text: String) throws -> [Int] {
        let call = try Regex(#"(?:^|[^.\w])random\.(?:SystemRandom|Random\(\)|[a-z]+\()"#)
        return text.split(separator: "\n", omittingEmptySubsequences: false).enumerated()
            .filter { $0.element.contains("random.") && $0.element.contains(call) }
            .filter { !$0.element.contains("CHUNKD_TEST_SEED") }.map { $0.offset + 1 }
    }

    @Test func swiftTestsUseSeededGenerators() throws {
        let files: [String] = Repository.files(in: "Tests", ending: [".swift"]).filter { !Self.exempt.contains($0) }
        #expect(files.count > 50)
        var found: [String] = []
        for file in files {
            let text: String = try Repository.text(file)
            guard ["andom", "shuffle"].contains(where: { text.range(of: $0) != nil }) else { continue }
            found += try Self.unseededSwift(in: text).map { "\(file):\($0)" }
        }
        #expect(found == [], "use SeededGenerator.ofThisRun() or SeededGenerator.seedOfThisRun()")
    }

    @Test func pythonScriptsUseSeededGenerators() throws {
        var scripts: Int = 0
        var found: [String] = []
        for file in Repository.scriptFolders.flatMap({ Repository.files(in: $0, ending: [""]) }) {
            guard let text = try? Repository.text(file),
                file.hasSuffix(".py") || text.hasPrefix("#!/usr/bin/env python")
            else { continue }
            scripts += 1
            found += try Self.unseededPython(in: text).map { "\(file):\($0)" }
        }
        #expect(scripts > 20)
        #expect(found == [], "use random.Random(seed), with rig.SEED as the default seed")
    }

    @Test func theChecksFindUnseededCalls() throws {
        let swift: String = """
            let a = Int.random(in: 0..<f(1), using: &random)
            let b = Int.random(in: 0..<Int(2))
            let c = list.shuffled(
                using: &random)
            var d = SystemRandomNumberGenerator()
            let e = list.randomElement() // using:
            """
        #expect(try Self.unseededSwift(in: swift) == [2, 5, 6])
        let python: String = "random.Random(1)\nself.random.choice(a)\nx = random.choice(a)\nrandom.Random()"
        #expect(try Self.unseededPython(in: python) == [3, 4])
    }
}
