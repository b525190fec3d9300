import ChunkCore
import Glibc
import LinuxSystem
import TestSupport
import Testing

/// containerd sends registry passwords to chunkd's mirror: no other process may listen there while chunkd is not
/// running.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct KeptPortsTests {
    @Test func portsStayChunkdsWhileItIsAwayAndTheGateIsReplaced() throws {
        let scratch = try ScratchDirectory("ports")
        let gate = try RunningGate(scratch)
        defer { gate.stop() }
        let port = try Ports.free()
        let client = try gate.connect()
        #expect(try client.ask(.keepPorts, [try LoopbackListener.reserve(port)]) == Self.done)
        // chunkd ends; then chunkgate's worker does.
        client.close()
        #expect(throws: SystemError.self) { try LoopbackListener.listen(port) }
        let worker = try gate.child()
        kill(worker, SIGKILL)
        try #require(Wait.until(.seconds(20)) { (try? gate.child()).map { $0 != worker } ?? false })
        let next = try gate.connect()
        #expect(throws: SystemError.self) { try LoopbackListener.listen(port) }
        #expect(try !LoopbackListener.answers(port))
        // The next chunkd serves there. When it wants another port, this one is free.
        _ = try LoopbackListener.listen(port, isShared: true)
        #expect(try next.ask(.keepPorts, [try LoopbackListener.reserve(try Ports.free())]) == Self.done)
        _ = try LoopbackListener.listen(port)
    }

    @Test func theGateHoldsNothingElse() throws {
        let scratch = try ScratchDirectory("ports")
        let gate = try RunningGate(scratch)
        defer { gate.stop() }
        let client = try gate.connect()
        let listening = try LoopbackListener.listen(try Ports.free(), isShared: true)
        let many = try (0..<5).map { _ in try LoopbackListener.reserve(try Ports.free()) }
        for files in [[listening], [try File.memory(name: "test")], many] {
            guard case .reply(UInt32(EINVAL), _, _) = try client.ask(.keepPorts, files) else {
                Issue.record("the gate took \(files.count) descriptors that are no reservations")
                continue
            }
        }
        #expect(try client.ask(.keepPorts) == Self.done)
    }

    private static let done = GateProtocol.Event.reply(errno: 0, value: 0, message: "")
}
