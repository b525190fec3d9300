import ChunkCore
import Glibc
import LinuxSystem
import TestSupport
import Testing

@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct RollbackTests {
    @Test func aWorkerKeepsTheLayersThatTheInstalledReleaseCannotServe() throws {
        let scratch = try ScratchDirectory("rollback")
        let program = scratch.appending("chunkgate")
        func install(_ source: String) throws {
            try Command.run("cp", source, program + ".new")
            try Directory.rename(program + ".new", to: program)
        }
        try install(Programs.path("chunkgate"))
        let node = try TenantTests.Node(program: program, arguments: ["--engine", "tree"])
        defer { node.gate.killAndUnmount() }
        let image = TenantTests.Image("file")
        try node.pull(image)
        #expect(try node.snapshotter.ask(image.adding(1)) == TenantTests.done)
        #expect(node.text("lower/1/fs/file") == "file")
        let worker = try node.gate.child()

        let earlier = scratch.appending("earlier")
        try Directory.replaceFile(earlier, Array("#!/bin/sh\necho chunkgate 0.5.0\n".utf8), mode: 0o755)
        try install(earlier)
        node.gate.process.signal(SIGHUP)
        #expect(Wait.until(.seconds(20)) { node.gate.process.log.contains("to complete the rollback") })
        #expect(try node.gate.child() == worker)
        #expect(node.text("lower/1/fs/file") == "file")

        try install(Programs.path("chunkgate"))
        node.gate.process.signal(SIGHUP)
        #expect(Wait.until(.seconds(20)) { (try? node.gate.child()).map { $0 != worker } ?? false })
        #expect(node.text("lower/1/fs/file") == "file")
    }
}
