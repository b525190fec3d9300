import ContainerTestSupport
import Containerd
import Glibc
import LinuxSystem
import NIOCore
import Snapshotter
import SwiftProtobuf
import Synchronization
import TestSupport
import Testing

@Suite("The snapshots service as containerd calls it", .timeLimit(.minutes(1)))
struct SnapshotServerTests {
    /// Serves a rig on a socket while `body` runs.
    private func serving(
        _ rig: Rig, _ body: @Sendable @escaping (SnapshotsClient) async throws -> Void
    ) async throws {
        let path = rig.directory.path + "/snapshotter.sock"
        let listener = try StreamListener.listen(path: path)
        let server = RPCServer(listener: try StreamListener.duplicate(listener), service: rig.service)
        try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask { try await server.run() }
            do {
                // The group waits for the server after a failure too.
                defer { server.stop() }
                try await body(SnapshotsClient(socket: path))
            }
            try await group.waitForAll()
        }
    }

    @Test("the ten calls answer, and errors have the codes that containerd's client knows")
    func calls() async throws {
        let rig = try Rig()
        let image = rig.addImage(10)
        try await serving(rig) { client in
            let prepared = try await client.prepare(.with { $0.key = "a" })
            #expect(prepared.mounts.map(\.source) == ["/s/1/fs"] && prepared.mounts.first?.type == "bind")
            _ = try await client.commit(
                .with {
                    $0.key = "a"
                    $0.name = "A"
                    $0.labels = ["k": "v"]
                })
            let stat = try await client.stat(.with { $0.key = "A" }).info
            #expect(stat.kind == .committed && stat.labels == ["k": "v"] && stat.createdAt.seconds > 1_700_000_000)
            let usage = try await client.usage(.with { $0.key = "A" })
            #expect(usage.size == 4096 && usage.inodes == 1)
            let view = try await client.view(
                .with {
                    $0.key = "v"
                    $0.parent = "A"
                })
            #expect(view.mounts.first?.options == ["ro", "rbind"])
            #expect(try await client.mounts(.with { $0.key = "v" }) == view)
            let updated = try await client.update(
                .with {
                    $0.info.name = "A"
                    $0.info.labels = ["k": "w"]
                    $0.updateMask.paths = ["labels.k"]
                })
            #expect(updated.info.labels == ["k": "w"])

            let layer = await #expect(throws: RPCError.self) {
                try await client.prepare(
                    .with {
                        $0.key = "x"
                        $0.labels = image.labels[0]
                    })
            }
            #expect(layer?.code == .alreadyExists)
            let names = try await client.list(.with { $0.filters = ["kind==committed"] }).map(\.name)
            #expect(names == ["A", rig.name(10, 0)])

            let missing = await #expect(throws: RPCError.self) { try await client.stat(.with { $0.key = "none" }) }
            #expect(missing?.code == .notFound && missing?.message == "snapshot none does not exist")
            let child = await #expect(throws: RPCError.self) { try await client.remove(.with { $0.key = "A" }) }
            // containerd's own tests look for the word.
            #expect(child?.code == .failedPrecondition && child?.message.contains("remove") == true)
            let filter = await #expect(throws: RPCError.self) {
                try await client.list(.with { $0.filters = ["name="] })
            }
            #expect(filter?.code == .invalidArgument)
            _ = try await client.remove(.with { $0.key = "v" })
            _ = try await client.remove(.with { $0.key = "A" })
            _ = try await client.cleanup(.init())
        }
    }

    @Test("List and Stat show every change to a snapshot that they have shown before")
    func changesAfterAListing() async throws {
        let rig = try Rig()
        try await serving(rig) { client in
            func expect(_ labels: [String: String]) async throws {
                let listed = try await client.list(.init())
                #expect(listed.map(\.name) == ["A"] && listed.first?.labels == labels)
                #expect(try await client.stat(.with { $0.key = "A" }).info == listed.first)
            }
            for round in ["1", "2"] {
                _ = try await client.prepare(.with { $0.key = "a" })
                #expect(try await client.list(.init()).map(\.name) == ["a"])
                _ = try await client.commit(.with { ($0.key, $0.name, $0.labels) = ("a", "A", ["k": round]) })
                try await expect(["k": round])
                _ = try await client.update(.with { ($0.info.name, $0.info.labels) = ("A", ["k": "new"]) })
                try await expect(["k": "new"])
                _ = try await client.remove(.with { $0.key = "A" })
                #expect(try await client.list(.init()).isEmpty)
                await #expect(throws: RPCError.self) { try await client.stat(.with { $0.key = "A" }) }
            }
        }
    }

    @Test("what waits for an image learns that containerd has given up")
    func abandoned() async throws {
        let rig = try Rig()
        let image = rig.addImage(10)
        rig.host.state.withLock { $0.isSlow = true }
        try await serving(rig) { _ in
            // On a busy machine, the first call may time out before it reaches the service.
            for timeout: TimeAmount in [.milliseconds(300), .seconds(5)] {
                let client = SnapshotsClient(socket: rig.directory.path + "/snapshotter.sock", timeout: timeout)
                await #expect(throws: RPCError.self) {
                    try await client.prepare(
                        .with {
                            $0.key = "x"
                            $0.labels = image.labels[0]
                        })
                }
                if await Wait.eventually(.seconds(10), { rig.host.state.withLock { $0.hasSeenLeaving } }) { break }
            }
            #expect(rig.host.state.withLock { $0.hasSeenLeaving })
        }
    }

    @Test func aSnapshotIsCommittedWhileAnotherCallWaitsForAPull() async throws {
        let rig = try Rig()
        // They leave one of the connection's calls.
        let images = (0..<255).map { rig.addImage(.init($0)) }
        rig.host.state.withLock { $0.isStalled = true }
        try await serving(rig) { client in
            let pulls = images.enumerated().map { number, image in
                Task {
                    // Each call has a connection of its own, and only 128 fit into the listener's queue.
                    _ = await Wait.eventually(.seconds(20)) {
                        rig.host.state.withLock { number < $0.stalledPulls + 64 }
                    }
                    return try await client.prepare(
                        .with {
                            $0.key = "slow-\(number)"
                            $0.labels = image.labels[0]
                        })
                }
            }
            try #require(await Wait.eventually(.seconds(20)) { rig.host.state.withLock { $0.stalledPulls == 255 } })
            _ = try await client.prepare(.with { $0.key = "a" })
            _ = try await client.commit(
                .with {
                    $0.key = "a"
                    $0.name = "A"
                })
            #expect(try await client.stat(.with { $0.key = "A" }).info.kind == .committed)
            #expect(rig.host.state.withLock { $0.layers.isEmpty })
            rig.host.state.withLock { $0.isStalled = false }
            for pull in pulls { _ = await pull.result }
        }
    }

    /// Requests that the tests' own client never sends.
    static let broken: [(String, [UInt8], RPCError.Code)] = [
        ("Stat", [], .invalidArgument),
        ("Stat", [0, 0, 0], .invalidArgument),
        ("Stat", [0, 0, 0, 0, 9, 1], .invalidArgument),
        ("Stat", [0, 0xFF, 0xFF, 0xFF, 0xFF], .invalidArgument),
        ("Stat", [1, 0, 0, 0, 0], .unimplemented),
        // A field whose length goes beyond the message.
        ("Stat", [0, 0, 0, 0, 2, 0x12, 0x7F], .invalidArgument),
        ("Stat", [0, 0, 0, 0, 0, 0, 0, 0, 0, 0], .invalidArgument),
        ("Stat", [0] + [UInt8](repeating: 1, count: 5 << 20), .resourceExhausted),
        ("Destroy", [0, 0, 0, 0, 0], .unimplemented),
    ]

    @Test("a connection survives as many PING frames as a busy containerd sends")
    func pings() async throws {
        let rig = try Rig()
        try await serving(rig) { _ in
            let file = try StreamListener.connect(path: rig.directory.path + "/snapshotter.sock")
            // RFC 9113, 4.1: length (3 bytes), type, flags, stream (4 bytes), payload.
            let settings: [UInt8] = [0, 0, 0, 4, 0, 0, 0, 0, 0]
            let ping: [UInt8] = [0, 0, 8, 6, 0, 0, 0, 0, 0] + Array("12345678".utf8)
            let sent = Array("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".utf8) + settings + (0..<5000).flatMap { _ in ping }
            try #require(send(file.descriptor, sent, sent.count, Int32(MSG_NOSIGNAL)) == sent.count)
            var acknowledged = 0
            var frame = [UInt8](repeating: 0, count: 1024)
            while acknowledged < 5000, recv(file.descriptor, &frame, 9, Int32(MSG_WAITALL)) == 9 {
                if frame[3] == 6 { acknowledged += 1 }
                let length = Int(frame[2])
                if length > 0 { recv(file.descriptor, &frame, length, Int32(MSG_WAITALL)) }
            }
            withExtendedLifetime(file) { #expect(acknowledged == 5000) }
        }
    }

    @Test("requests that make no sense are refused, and others are answered as before")
    func malformed() async throws {
        let rig = try Rig()
        try await serving(rig) { client in
            let raw = RPCClient(socket: rig.directory.path + "/snapshotter.sock")
            for (method, bytes, code) in Self.broken {
                let error = await #expect(throws: RPCError.self) {
                    try await raw.exchange(
                        "/containerd.services.snapshots.v1.Snapshots/" + method, ByteBuffer(bytes: bytes))
                }
                #expect(error?.code == code, "\(method) \(bytes.prefix(10)): \(String(describing: error))")
            }
            _ = try await client.prepare(.with { $0.key = "a" })
            // Every letter of a message comes through.
            let error = await #expect(throws: RPCError.self) { try await client.stat(.with { $0.key = "50 % ü\n" }) }
            #expect(error?.message == "snapshot 50 % ü\n does not exist")
        }
    }
}
