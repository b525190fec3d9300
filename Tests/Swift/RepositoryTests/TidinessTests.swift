import Foundation
import Testing

@Suite("Tidiness")
struct TidinessTests {
    /// Words of identifiers for which the manual has a standard term.
    private static let bannedNames: [String] = [
        "Book", "Chore", "ChunkPlace", "FetchPipeline", "Keeper", "KeptLayers", "LayerPlaces", "Mishap", "Namesake",
        "Ordinary", "Patience", "Scene", "SharedPull", "Shop", "StandIn", "UploadDesk", "Vouched", "Voucher",
        "WholeImage", "Workplace", "Workshop", "isGraduated", "keeper", "patience", "voucher", "workshop",
    ]
    /// The names of a metric and of two tunables follow these identifiers.
    private static let releasedNames: [String] = [
        "busyPatience", "falseVouchers", "limits.patience", "p.patience", "package var patience",
    ]

    @Test("the code uses the manual's words")
    func namesAreStandard() throws {
        let pattern = "(\(Self.bannedNames.joined(separator: "|")))s?([^a-z]|$)"
        // grep narrows the search, which would take seconds in unoptimized code.
        let (status, said) = try Repository.run([
            "grep", "-rnE", "--include=*.swift", "--exclude-dir=Generated", pattern, "Sources", "Tests",
        ])
        #expect(status == 0, "the list itself must be found")
        func isBanned(_ line: Substring) -> Bool {
            let code = Self.releasedNames.reduce(Tidiness.withoutCommentOrStrings(line)) { $0.replacing($1, with: "") }
            return code.range(of: pattern, options: .regularExpression) != nil
        }
        #expect(said.split(separator: "\n").filter(isBanned) == [])
        #expect(isBanned("let gatePatience = 1") && !isBanned("case attestation = \"voucher\"  // keeper"))
    }

    @Test("sources are finished, and say why where they go around the compiler")
    func sourcesAreTidy() throws {
        let files = Repository.swiftFiles
        #expect(files.count > 50, "the walk over the repository found too little")
        let found = try files.flatMap { Tidiness.findings(in: try Repository.text($0), file: $0) }
        #expect(found == [])
    }

    @Test("tests wait for conditions, not for time to pass")
    func testsDoNotPause() throws {
        // Helpers there wait for a condition, and pause between two looks.
        let files = Repository.files(in: "Tests", ending: [".swift"]).filter { !$0.hasPrefix("Tests/Support/") }
        let found = try files.flatMap { Tidiness.pauses(in: try Repository.text($0), file: $0) }
        #expect(found == [])
    }

    @Test("every directory of tests is a target, so that none is left out of `make test`")
    func testsAreBuilt() throws {
        let manifest = try Repository.text("Package.swift")
        // Fixtures and tools that the targets use, and tests that are scripts.
        let others = [
            "Fuzz", "Support", "Releases", "Rig", "Chaos", "Chart", "Packaging", "Races", "Scripts", "Swift", "System",
        ]
        #expect(try Repository.directories(in: "Tests").filter { !others.contains($0) } == [])
        let directories = try Repository.directories(in: "Tests/Swift")
        #expect(directories.contains("RepositoryTests"))
        #expect(directories.filter { !manifest.contains("\"\($0)\"") } == [])
    }

    @Test("dependencies are pinned")
    func dependenciesArePinned() throws {
        let manifest = try Repository.text("Package.swift")
        #expect(manifest.contains(".package("))
        #expect(Tidiness.unpinned(in: manifest) == [])
    }

    @Test("links between documents lead somewhere")
    func linksLeadSomewhere() throws {
        var broken: [Finding] = []
        for document in Repository.documents {
            let folder = document.split(separator: "/").dropLast().joined(separator: "/")
            for link in Tidiness.links(in: try Repository.text(document)) {
                let path = folder.isEmpty ? link : folder + "/" + link
                if !Repository.exists(path) { broken.append(Finding(file: document, line: 0, what: "link to \(link)")) }
            }
        }
        #expect(broken == [])
    }

    @Test("commands that documents name exist in the Makefile")
    func commandsExist() throws {
        let makefile = try Repository.text("Makefile").split(separator: "\n")
        let commands = Set(try Repository.documents.flatMap { Tidiness.makeCommands(in: try Repository.text($0)) })
        #expect(commands.isSuperset(of: ["demo", "test"]), "the README names its two commands")
        for command in commands {
            #expect(makefile.contains { $0.hasPrefix(command + ":") }, "no target \(command)")
        }
    }

    @Test("the reference, the example configuration and the chart's schema match the built programs")
    func generatedFilesFollow() throws {
        let (status, said) = try Repository.run(["scripts/generate", "--check"])
        #expect(status == 0, "\(said)")
    }

    @Test("the safeguards that scripts/mutants takes out are where it says")
    func mutantsFit() throws {
        let (status, said) = try Repository.run(["scripts/mutants", "--check"])
        #expect(status == 0, "\(said)")
    }

    @Test("CI runs the documented test command and the linters")
    func ciRunsTheTests() throws {
        #expect(try Repository.text(".ci/run").contains("make test"))
        #expect(try Repository.text(".ci/run").contains("make lint"))
    }

    @Test("the checks find what they look for")
    func checksCanFail() {
        let bad = """
            // TO\u{44}O: later
            let a = try\u{21} f()
            let b = "try\u{21}"



            /// A value.
            struct C: @unchecked\u{20}Sendable {}



            // It is guarded by a lock.
            struct D: @unchecked\u{20}Sendable {}
            """
        #expect(Tidiness.findings(in: bad, file: "f").map(\.line) == [1, 2, 8])
        #expect(Tidiness.pauses(in: "a\nu\u{73}leep(5)\n\n// slow: sleep(1)\nsleep(1)", file: "f").map(\.line) == [2])
        #expect(Tidiness.unpinned(in: "\n.package(url: \"x\", from: \"1.0.0\")").map(\.line) == [2])
        #expect(Tidiness.links(in: "[a](b.md#c) [d](https://e) [f](#g)") == ["b.md"])
        #expect(Tidiness.makeCommands(in: "Run `make demo`, then make sense.\n    make test\n") == ["demo", "test"])
    }
}
