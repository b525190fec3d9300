import ChunkCore
import Glibc
import LinuxSystem
import TestSupport
import Testing

/// Requests that the gate carries out for chunksnap and refuses to chunkd.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct SnapshotterGateTests {
    let scratch: ScratchDirectory
    /// Numbers of users that this machine does not have.
    static let agent = 64710
    static let snapshotter = 64711

    init() throws { scratch = try ScratchDirectory("snapshotter") }

    private var arguments: [String] {
        [
            "--agent-user", "\(Self.agent):\(Self.agent)", "--snapshotter-user", "\(Self.snapshotter):\(Self.agent)",
        ]
    }

    private func errno(_ event: GateProtocol.Event) -> Int32 {
        if case .reply(let errno, _, _) = event { Int32(errno) } else { -1 }
    }

    private func makeImage() throws -> GateImage {
        let tree = try scratch.makeDirectory("tree")
        try Directory.replaceFile(tree + "/file", [UInt8](repeating: 1, count: 70_000))
        return try GateImage(tree: tree, in: scratch)
    }

    /// Runs a command as chunkd's user.
    private func asAgent(_ arguments: String...) throws -> Command.Output {
        let user = ["--reuid", "\(Self.agent)", "--regid", "\(Self.agent)", "--clear-groups"]
        return try Command("setpriv", user + arguments).run()
    }

    @Test func chunkdHasNoSayInSnapshotsAndChunksnapNoneInBytes() throws {
        let gate = try RunningGate(scratch)
        let (agent, client) = (try gate.connect(), try gate.connectSnapshotter())
        #expect(client.stateDirectory.withLock { $0 } == gate.state)
        #expect(errno(try client.ask(.makeSnapshot(id: 1, like: .none))) == 0)
        for request: GateProtocol.Request in [
            .makeSnapshot(id: 2, like: .none), .removeSnapshot(id: 1), .snapshotUsage(id: 1), .listSnapshots(after: 0),
            .snapshotterHello(revision: 1),
        ] { #expect(errno(try agent.ask(request)) == EPERM, "\(request)") }
        #expect(Directory.exists(gate.state + "/gate/snapshots/1/fs"))
        #expect(errno(try client.ask(.blobFile(blob: 0))) == EPERM)
        #expect(errno(try client.ask(.stat)) == EPERM)
    }

    @Test func aChunksnapThatIsNewerThanTheGateIsToldSo() throws {
        let gate = try RunningGate(scratch)
        _ = try gate.connectSnapshotter()
        let path = scratch.appending("run/snapshots.sock")
        let socket = try PacketSocket.connect(path: path)
        try socket.send(GateProtocol.encode(.snapshotterHello(revision: .max), number: 1))
        let answer = try #require(try socket.receive(limit: GateProtocol.maxFrameSize, maxDescriptors: 1))
        guard case .reply(let errno, _, let message) = try GateProtocol.decodeEvent(answer.bytes).event else {
            throw FixtureError("no reply")
        }
        #expect(Int32(errno) == EPROTONOSUPPORT && message.contains("older than this chunksnap: upgrade"))
        #expect(answer.descriptors.isEmpty)
    }

    @Test func whatChunksnapHasMountedStaysUntilItLetsGo() throws {
        let image = try makeImage()
        let gate = try RunningGate(scratch)
        let (agent, client) = (try gate.connect(), try gate.connectSnapshotter())
        let open = GateProtocol.Request.openImage(manifest: image.digest, mount: true, blobCount: 0)
        #expect(errno(try client.ask(open)) == ENOENT, "it brings no images")
        _ = try agent.open(image, mount: false)
        guard case .image(let info) = try client.ask(open) else { throw FixtureError("not mounted") }
        #expect(info.mounted && info.path == "\(gate.state)/gate/images/\(image.digest.hex)/mnt")
        func told() throws -> Bool {
            try agent.event { event, number in
                if case .image(let info) = event, number == 0, info.manifest == image.digest {
                    info.mounted
                } else {
                    nil
                }
            }
        }
        #expect(try told(), "chunkd is not told whose readers it has to serve")
        #expect(errno(try agent.ask(.closeImage(manifest: image.digest))) == EBUSY)
        #expect(errno(try agent.ask(.removeImage(manifest: image.digest))) == EBUSY)
        #expect(errno(try client.ask(.closeImage(manifest: image.digest))) == 0)
        #expect(try !told())
        #expect(errno(try agent.ask(.removeImage(manifest: image.digest))) == 0)
    }

    @Test func aContainerStartsWhileTheGateWaitsForItsDisk() throws {
        let image = try makeImage()
        let gate = try RunningGate(scratch)
        let (agent, client) = (try gate.connect(), try gate.connectSnapshotter())
        let open = GateProtocol.Request.openImage(manifest: image.digest, mount: true, blobCount: 0)
        _ = try agent.open(image, mount: false)
        let mounted = try client.ask(open)
        // A lease delays every open of the manifest by 45 s, which is longer than `ask` waits.
        let manifest = try File(path: "\(gate.state)/gate/images/\(image.digest.hex)/manifest", flags: O_RDONLY)
        let (setSignal, setLease, getLease): (Int32, Int32, Int32) = (10, 1024, 1025)
        try #require(fcntl(manifest.descriptor, setSignal, SIGURG) == 0)
        try #require(Wait.until(.seconds(20)) { fcntl(manifest.descriptor, setLease, F_WRLCK) == 0 })
        defer { _ = fcntl(manifest.descriptor, setLease, F_UNLCK) }
        try client.send(.openImage(manifest: image.digest, mount: false, blobCount: 0))
        try #require(Wait.until(.seconds(20)) { fcntl(manifest.descriptor, getLease) != F_WRLCK })
        #expect(try client.ask(open) == mounted)
        #expect(errno(try client.ask(.checkChain(manifest: image.digest, chains: [image.digest]))) == EINVAL)
    }

    @Test func aFileInThePlaceOfContainerdsSocketIsKept() throws {
        let path = try scratch.makeDirectory("etc") + "/config.toml"
        try Directory.replaceFile(path, [1])
        let gate = try RunningGate(scratch, arguments: ["--snapshotter-socket", path])
        #expect(throws: (any Error).self) { try gate.connectSnapshotter().containerdSocket() }
        #expect(try File(path: path, flags: O_RDONLY).contents(limit: 1) == [1])
    }

    @Test func containerdsCallsWaitWhileChunksnapAndTheWorkerAreReplaced() throws {
        let gate = try RunningGate(scratch)
        let path = scratch.appending("run/snapshotter.sock")
        do {
            let client = try gate.connectSnapshotter()
            #expect(throws: SystemError.self, "it listens already") { try connectStream(path: path) }
            try StreamListener.listen(try client.containerdSocket())
            client.close()
        }
        let caller = try connectStream(path: path)
        let worker = try gate.child()
        kill(worker, SIGKILL)
        #expect(Wait.until(.seconds(20)) { (try? gate.child()).map { $0 != worker } ?? false })
        let client = try gate.connectSnapshotter()
        let kept = try client.containerdSocket()
        // Holds for accept(2) too.
        try PacketSocket(owning: kept).setReceiveTimeout(seconds: 10)
        let accepted = File(owning: accept(kept.descriptor, nil, nil))
        try #require(accepted.descriptor >= 0)
        try PacketSocket(owning: accepted).setReceiveTimeout(seconds: 10)
        #expect(write(caller.descriptor, "waited", 6) == 6)
        var bytes = [UInt8](repeating: 0, count: 6)
        #expect(read(accepted.descriptor, &bytes, 6) == 6 && bytes == Array("waited".utf8))
    }

    @Test func chunkdCannotTakeThePlaceOfTheSocketsThatContainerdAndChunksnapCall() throws {
        // It was there first.
        let run = try scratch.makeDirectory("run")
        let names = ["snapshotter.sock", "snapshots.sock"]
        let squatters = try names.map { try StreamListener.listen(path: run + "/" + $0) }
        for name in names { try retrying("chown") { chown(run + "/" + name, uid_t(Self.agent), gid_t(Self.agent)) } }
        let gate = try RunningGate(scratch, arguments: arguments)
        _ = try gate.connectSnapshotter()
        for name in names {
            var status = stat()
            #expect(lstat(run + "/" + name, &status) == 0)
            #expect(
                status.st_uid == (name == "snapshots.sock" ? Self.snapshotter : 0) && status.st_mode & 0o777 == 0o600)
            #expect(try asAgent("rm", "-f", run + "/" + name).status != 0)
            #expect(try asAgent("mv", run + "/" + name, run + "/other").status != 0)
        }
        #expect(throws: SystemError.self, "the squatter is still there") {
            try connectStream(path: run + "/snapshotter.sock")
        }
        #expect(try asAgent("touch", run + "/control").status == 0, "its own socket goes there")
        withExtendedLifetime(squatters) {}
    }

    @Test func theLedgerOfAnOlderChunkdIsTakenOverOnce() throws {
        let gateState = scratch.appending("state")
        let (old, new) = (gateState + "/agent", gateState + "/snapshotter")
        for path in [gateState, old] { try Directory.create(path, mode: 0o755) }
        func put(_ name: String, _ text: String) throws {
            try Directory.replaceFile(old + "/" + name, Array(text.utf8))
            try retrying("chown") { chown(old + "/" + name, uid_t(Self.agent), gid_t(Self.agent)) }
        }
        try put("snapshots.sqlite", "ledger")
        try put("snapshots.sqlite-wal", "newest")
        // A link to a file of root's, which would become chunksnap's.
        try Directory.replaceFile(gateState + "/precious", [1])
        try retrying("link") { link(gateState + "/precious", old + "/snapshots.sqlite-shm") }
        do {
            let gate = try RunningGate(scratch, arguments: arguments)
            _ = try gate.connectSnapshotter()
            #expect(TemporaryDirectory.text(of: new + "/snapshots.sqlite") == "ledger")
            #expect(try Directory.names(new) == ["snapshots.sqlite", "snapshots.sqlite-wal"])
            var status = stat()
            for path in [new, new + "/snapshots.sqlite", new + "/snapshots.sqlite-wal"] {
                #expect(lstat(path, &status) == 0 && status.st_uid == Self.snapshotter, "\(path)")
            }
            #expect(lstat(gateState + "/precious", &status) == 0 && status.st_uid == 0)
            #expect(!Directory.exists(old + "/snapshots.sqlite"))
            gate.stop()
        }
        // From now on chunkd's word counts for nothing.
        try put("snapshots.sqlite", "lies")
        let gate = try RunningGate(scratch, arguments: arguments)
        _ = try gate.connectSnapshotter()
        #expect(TemporaryDirectory.text(of: new + "/snapshots.sqlite") == "ledger")
    }
}
