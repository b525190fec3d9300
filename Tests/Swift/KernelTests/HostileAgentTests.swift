import ChunkCore
import ContainerTestSupport
import Containerd
import Glibc
import Integrity
import LinuxSystem
import Snapshotter
import SwiftProtobuf
import TestSupport
import Testing

/// chunkgate and chunksnap as containerd has them, with a program in chunkd's place that answers whatever it likes.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"), .timeLimit(.minutes(2)))
struct HostileAgentTests {
    let scratch: ScratchDirectory

    init() throws { scratch = try ScratchDirectory("hostile") }

    /// The node: a gate, a chunksnap, and the hostile program's two ends.
    final class Victim: Sendable {
        let gate: RunningGate
        let snapshotter: ProcessFixture
        /// The program as chunkgate knows chunkd.
        let agent: GateClient
        /// The program as chunksnap asks it: its control socket, and what it was asked.
        let requests = Monitor<[String]>([])

        static let users = [
            "--agent-user", "\(SnapshotterGateTests.agent):\(SnapshotterGateTests.agent)", "--snapshotter-user",
            "\(SnapshotterGateTests.snapshotter):\(SnapshotterGateTests.agent)",
        ]

        init(_ scratch: ScratchDirectory, answers: String) throws {
            let (agentID, snapshotterID) = (SnapshotterGateTests.agent, SnapshotterGateTests.snapshotter)
            gate = try RunningGate(scratch, arguments: Self.users)
            agent = try gate.connect()
            let path = scratch.appending("run/control.sock")
            let listener = try StreamListener.listen(path: path)
            try retrying("chmod") { chmod(path, 0o666) }
            try Thread.start("hostile") { [requests] in
                while true {
                    let caller = accept(listener.descriptor, nil, nil)
                    guard caller >= 0 else { return }
                    let file = File(owning: caller)
                    var buffer = [UInt8](repeating: 0, count: 4096)
                    let count = read(file.descriptor, &buffer, buffer.count)
                    requests.update { $0.append(String(decoding: buffer[..<max(0, count)], as: UTF8.self)) }
                    _ = write(file.descriptor, answers, answers.utf8.count)
                }
            }
            snapshotter = try ProcessFixture(
                [
                    Programs.path("chunksnap"), "--state-dir", gate.state, "--run-dir", scratch.appending("run"),
                    "--user", "\(snapshotterID):\(agentID)", "--log-format", "text",
                ], logFile: scratch.appending("snapshotter.log"))
        }

        /// Calls the snapshots service as containerd does.
        func call<Reply>(_ body: (SnapshotsClient) async throws -> Reply) async throws -> Reply {
            let path = gate.scratch.appending("run/snapshotter.sock")
            _ = await Wait.eventually(.seconds(20)) { (try? connectStream(path: path)) != nil }
            return try await body(SnapshotsClient(socket: path))
        }

        /// Requests the layers of an image that is on the node, as containerd does. Returns the name of the last.
        func pull(_ image: GateImage) async throws -> String {
            var parent = ""
            for chain in ChainID.all(of: [image.bootstrap, image.blob, image.indexFile].map { SHA256.hash($0) }) {
                let error = await #expect(throws: RPCError.self) {
                    _ = try await prepare("extract", parent: parent, layerOf: image.digest, named: chain)
                }
                #expect(error?.code == .alreadyExists, "\(snapshotter.log)")
                parent = "\(chain)"
            }
            return parent
        }

        func prepare(
            _ key: String, parent: String = "", layerOf image: Digest? = nil, named chain: Digest? = nil,
            labels: [String: String] = [:]
        ) async throws -> WireMount {
            let request = WirePrepareRequest.with {
                $0.key = key
                $0.parent = parent
                $0.labels = labels
                guard let image else { return }
                $0.labels = [
                    "containerd.io/snapshot.ref": "\(chain ?? image)",
                    "containerd.io/snapshot/cri.image-ref": "r.example/app:1",
                    "containerd.io/snapshot/cri.manifest-digest": "\(image)",
                    "containerd.io/snapshot/cri.layer-digest": "\(image)",
                ]
            }
            let mounts = try await call { try await $0.prepare(request).mounts }
            return try #require(mounts.count == 1 ? mounts.first : nil, "\(mounts)")
        }
    }

    /// All paths in a mount that containerd is told of.
    private func paths(_ mount: WireMount) -> [String] {
        let named = mount.options.filter { $0.contains("dir=") }.flatMap {
            $0.split(separator: "=")[1].split(separator: ":")
        }
        .map(String.init)
        return named + (mount.source.hasPrefix("/") ? [mount.source] : [])
    }

    private func image(_ name: String, _ byte: UInt8) throws -> GateImage {
        let tree = try scratch.makeDirectory(name)
        try Directory.replaceFile(tree + "/file", [UInt8](repeating: byte, count: 70_000))
        return try GateImage(tree: tree, in: scratch, name: name + "-image")
    }

    /// An answer that would make containerd mount the host's root, if it were believed.
    private static let lie =
        "HTTP/1.1 200 OK\r\n\r\n{\"result\":{\"outcome\":\"mounted\",\"mountPath\":\"/\",\"options\":[\"rw\",\"rbind\"]}}"

    @Test func noPathOfTheHostAndNoOtherImageIsMounted() async throws {
        let (wanted, other) = (try image("wanted", 1), try image("other", 2))
        let victim = try Victim(scratch, answers: Self.lie)
        // An image of its own making: mounted, and good, but another.
        let planted = try victim.agent.open(other)
        let mount = try await victim.prepare("a", layerOf: wanted.digest)
        #expect(victim.requests.withLock { $0.first?.contains("\(wanted.digest)") } == true, "it was not asked")
        let beneath = victim.gate.state + "/gate/snapshots/"
        #expect(!paths(mount).isEmpty && paths(mount).allSatisfy { $0.hasPrefix(beneath) }, "\(mount)")

        // Other bytes under the digest that is asked for.
        let forged = try victim.agent.ask(
            .openImage(manifest: wanted.digest, mount: true, blobCount: 1), try other.files())
        guard case .reply(let errno, _, _) = forged, errno != 0 else { throw FixtureError("taken: \(forged)") }
        _ = try await victim.prepare("b", layerOf: wanted.digest)

        // The true ones, and no others, make it a layer that is there.
        let here = try victim.agent.open(wanted, mount: false)
        let container = try await victim.prepare("d", parent: try await victim.pull(wanted))
        #expect(container.options.last == "lowerdir=\(here.path):\(victim.gate.state)/gate/empty/0")
        #expect(here.path != planted.path)
        #expect(paths(container).allSatisfy { $0.hasPrefix(victim.gate.state + "/gate/") })
    }

    @Test func anImageUnderAnotherLayersNameIsRefusedAndUnmounted() async throws {
        let image = try image("wrong", 4)
        let victim = try Victim(scratch, answers: "")
        let here = try victim.agent.open(image, mount: false)
        let error = await #expect(throws: RPCError.self) {
            _ = try await victim.prepare("a", layerOf: image.digest, named: SHA256.hash([1]))
        }
        #expect(error?.code == .invalidArgument)
        #expect(!Directory.exists(here.path + "/file"))
    }

    @Test func whatAContainerRunsOnAndWritesIntoStays() async throws {
        let image = try image("app", 7)
        let victim = try Victim(scratch, answers: Self.lie)
        _ = try victim.agent.open(image, mount: false)
        let mount = try await victim.prepare("container", parent: try await victim.pull(image))
        let root = try scratch.makeDirectory("root")
        try Command.run("mount", "-t", mount.type, mount.source, "-o", mount.options.joined(separator: ","), root)
        try Directory.replaceFile(root + "/written", [42])

        let id = try #require(
            mount.options.first { $0.hasPrefix("upperdir=") }?.split(separator: "/").dropLast().last.flatMap {
                UInt64($0)
            })
        for request: GateProtocol.Request in [
            .removeSnapshot(id: id), .makeSnapshot(id: id, like: .none), .closeImage(manifest: image.digest),
            .removeImage(manifest: image.digest),
        ] {
            guard case .reply(let errno, _, _) = try victim.agent.ask(request), errno != 0 else {
                throw FixtureError("\(request) was carried out")
            }
        }
        let reader = try Readers(1, path: root + "/file", offset: 0, length: 4096)
        try victim.agent.serve(image) { reader.finished == 1 }
        #expect(try reader.wait() == [.bytes([UInt8](repeating: 7, count: 4096))])
        #expect(try File(path: root + "/written", flags: O_RDONLY).contents(limit: 1) == [42])
        try Mount.unmount(root)
    }

    @Test func imagesThatAreHereRunWithoutChunkd() async throws {
        let image = try image("system", 9)
        // Closes every connection without a word.
        let victim = try Victim(scratch, answers: "")
        _ = try victim.agent.open(image, mount: false)
        victim.agent.close()
        let mount = try await victim.prepare("container", parent: try await victim.pull(image))
        #expect(mount.type == "overlay")
        #expect(victim.requests.withLock { $0.isEmpty }, "chunkd was asked for what is here")
        // An OCI image, of which chunkd says nothing either.
        let oci = try await victim.prepare("b", layerOf: try self.image("ordinary", 3).digest)
        #expect(oci.type == "bind" && oci.options == ["rw", "rbind"])
    }

    @Test func containerdIsServedByWayOfAnotherGateToo() async throws {
        let victim = try Victim(scratch, answers: "")
        _ = try await victim.prepare("a")
        // All of it ends, and with the supervisor the socket that containerd called.
        victim.gate.kill()
        let again = try RunningGate(scratch, arguments: Victim.users)
        _ = try again.connectSnapshotter()
        let mount = try await victim.prepare("b")
        #expect(mount.source.hasSuffix("/fs") && Directory.exists(mount.source), "\(victim.snapshotter.log)")
    }

    @Test func chunksnapOpensNoNetworkSocketAndHasNoRights() async throws {
        let victim = try Victim(scratch, answers: "")
        _ = try await victim.prepare("a")
        let status = String(decoding: try readProcFile("/proc/\(victim.snapshotter.pid)/status"), as: UTF8.self)
        for line in ["CapEff:\t0000000000000000", "CapBnd:\t0000000000000000", "NoNewPrivs:\t1"] {
            #expect(status.contains(line), "\(line)")
        }
        #expect(status.contains("Uid:\t\(SnapshotterGateTests.snapshotter)\t"))
        func unixSockets() throws -> String {
            String(decoding: try readProcFile("/proc/\(victim.snapshotter.pid)/net/unix"), as: UTF8.self)
        }
        // The connection of the call above may end at any time.
        let earlier = try unixSockets()
        for name in try Directory.names("/proc/\(victim.snapshotter.pid)/fd") {
            let link = "/proc/\(victim.snapshotter.pid)/fd/\(name)"
            var buffer = [CChar](repeating: 0, count: 256)
            let count = readlink(link, &buffer, buffer.count)
            let target = String(decoding: buffer[..<max(0, count)].map { UInt8(bitPattern: $0) }, as: UTF8.self)
            guard target.hasPrefix("socket:[") else { continue }
            let inode = target.dropFirst(8).dropLast()
            #expect(try (earlier + unixSockets()).contains(" \(inode)"), "\(link) is no unix socket")
        }
        victim.snapshotter.signal(SIGTERM)
        #expect(victim.snapshotter.wait(atMost: .seconds(20)) == 0)
    }
}
