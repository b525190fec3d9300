import Glibc
import LinuxSystem
import Synchronization
import TestSupport
import Testing

@testable import Snapshotter

@Suite("Without chunkd", .timeLimit(.minutes(1))) struct AgentProbeTests {
    private let directory: TemporaryDirectory
    private var path: String { directory.path + "/control.sock" }

    init() throws {
        signal(SIGPIPE, SIG_IGN)
        directory = try TemporaryDirectory(prefix: "probe")
    }

    @Test("a request to a frozen chunkd is cancelled")
    func frozen() async throws {
        let probe = AgentProbe(path: path, silenceLimit: .milliseconds(100), interval: .milliseconds(10))
        #expect(await probe.reaction() == .unreachable)
        let listener = try StreamListener.listen(path: path)
        // This request would outlast the test.
        #expect(await probe.unlessSilent { (try? await Task.sleep(for: .seconds(600))) != nil } == nil)
        withExtendedLifetime(listener) {}
    }

    @Test("a request may take any time while chunkd responds to others")
    func busy() async throws {
        let listener = try StreamListener.listen(path: path)
        let probes = Monitor(0)
        let thread = try Thread.start("agent") {
            while case let caller = accept(listener.descriptor, nil, nil), caller >= 0 {
                let response = "HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n"
                var request = [UInt8](repeating: 0, count: 4096)
                _ = read(caller, &request, request.count)
                _ = write(caller, response, response.utf8.count)
                close(caller)
                probes.update { $0 += 1 }
            }
        }
        defer {
            shutdown(listener.descriptor, Int32(SHUT_RDWR))
            thread.join()
        }
        let result = await AgentProbe(path: path, silenceLimit: .seconds(30), interval: .milliseconds(10)).unlessSilent
        {
            // Polls until several probes were answered.
            while probes.withLock({ $0 < 5 }), (try? await Task.sleep(for: .milliseconds(10))) != nil {}
            return true
        }
        #expect(result == true)
    }

    @Test("no container is created on a stranded image, and existing ones keep their mounts")
    func stranded() async throws {
        let rig = try Rig()
        let top = try await rig.pull(rig.addOCIImage(1, layers: [2, 3]).labels)
        let mounts = try await rig.service.prepare("old", parent: top, labels: [:])
        rig.host.state.withLock { $0.stranded = [rig.digest(1)] }
        let error = await #expect(throws: SnapshotError.self) {
            try await rig.service.prepare("new", parent: top, labels: [:])
        }
        #expect(error?.code == .precondition)
        #expect(try await rig.service.mounts("old") == mounts)
        rig.host.state.withLock { $0.stranded = [] }
        _ = try await rig.service.prepare("new", parent: top, labels: [:])
    }
}
