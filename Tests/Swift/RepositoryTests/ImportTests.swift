import Foundation
import Testing

@Suite("Imports")
struct ImportTests {
    /// Modules that need no dependency in Package.swift: the toolchain's.
    static let undeclared: Set<String> = [
        "Dispatch", "Foundation", "FoundationEssentials", "FoundationNetworking", "Glibc", "Synchronization", "Testing",
    ]

    func findings(in targets: [Imports.Target], allowed: (Imports.Target) -> Set<String>) throws -> [Finding] {
        try targets.flatMap { target in
            try target.files.flatMap {
                Imports.forbidden(in: try Repository.text($0), allowed: allowed(target), file: $0)
            }
        }
    }

    @Test("every module's folder is a target")
    func everyModuleIsATarget() throws {
        let names = Set(try Imports.targets.get().map(\.name))
        #expect(try Repository.modules().filter { !names.contains($0) } == [])
    }

    @Test("every unit test target is named after a module, which is how `make check` finds it")
    func everyUnitTargetNamesAModule() throws {
        let others: Set<String> = ["EndToEndTests", "FuzzTests", "KernelTests", "RepositoryTests"]
        let allowed = others.union(try Repository.modules().map { $0 + "Tests" })
        let names = try Imports.targets.get().filter { $0.type == "test" }.map(\.name)
        #expect(names.contains("GateTests"))
        #expect(names.filter { !allowed.contains($0) } == [])
    }

    @Test("a file imports only what Package.swift lists for its target")
    func importsAreDeclared() throws {
        let targets = try Imports.targets.get()
        #expect(targets.flatMap(\.files).count > 500)
        #expect(try findings(in: targets) { $0.dependencyNames.union(Self.undeclared) } == [])
    }

    @Test("Core imports only itself and containers, and uses no clock, randomness or concurrency")
    func coreIsPure() throws {
        let core = try Imports.targets.get().filter { $0.path?.hasPrefix("Sources/Core/") == true }
        #expect(core.contains { $0.name == "FetchScheduling" })
        #expect(try findings(in: core) { _ in Set(core.map(\.name)).union(["DequeModule", "HeapModule"]) } == [])
        #expect(try core.flatMap(\.files).flatMap { Imports.impurities(in: try Repository.text($0), file: $0) } == [])
    }

    @Test("the root process links no Foundation, network, TLS or database code")
    func gateStaysSmall() throws {
        let permitted: Set<String> = [
            "chunkgate", "Gate", "ReadInterception", "ChunkCore", "ImageFormat", "Integrity", "LinuxSystem",
            "Zstandard", "CHashLanes", "CLinux", "COpenSSL", "CZstd",
        ]
        let linked = try Imports.targets.get().filter { permitted.contains($0.name) }
        #expect(linked.count == permitted.count)
        #expect(linked.flatMap(\.dependencyNames).filter { !permitted.contains($0) } == [])
        #expect(try findings(in: linked) { _ in permitted.union(["Glibc", "Synchronization"]) } == [])
    }

    @Test("the checks find what they look for")
    func checksCanFail() {
        let text =
            "package import Foundation\n@preconcurrency import struct Glibc.stat\n// import Dispatch\nimport Gate\n"
        #expect(Imports.forbidden(in: text, allowed: ["Gate"], file: "f").map(\.line) == [1, 2])
        #expect(
            Imports.impurities(in: "let a = 1\nfunc f() async {}\n// async\n\"await\"", file: "f").map(\.line) == [2])
    }
}
