import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import TestSupport
import Testing

/// One tenant's image takes neither the time nor the inodes of another.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct TenantTests {
    /// An OCI image of one layer.
    struct Image {
        let archive: [UInt8]
        let layer: Digest
        let documents: [[UInt8]]

        var digest: Digest { SHA256.hash(documents[0]) }

        init(_ name: String, entries: Int = 0, of kind: TarArchive.Kind = .file, attributeBytes: Int = 0) {
            var tar = TarArchive()
            tar.add(name, .file, Array(name.utf8))
            var random = SeededGenerator.ofThisRun()
            for number in 0..<entries {
                tar.add("\(number)", kind, xattrs: attributeBytes > 0 ? [("user.a", random.bytes(attributeBytes))] : [])
            }
            archive = tar.whole
            layer = SHA256.hash(archive)
            let config = Array(#"{"rootfs":{"type":"layers","diff_ids":["\#(layer)"]}}"#.utf8)
            documents = [Array(#"{"config":{"digest":"\#(SHA256.hash(config))"},"layers":[]}"#.utf8), config]
        }

        var pullFiles: [[UInt8]] { documents + [Array("\(layer.hex)\n".utf8)] }

        func adding(_ id: UInt64, isRestored: Bool = false) -> GateProtocol.Request {
            .addLayer(.init(id: id, chain: layer, manifest: digest, isRestored: isRestored, below: []))
        }
    }

    /// A gate, with clients in the places of chunkd and chunksnap.
    struct Node {
        let gate: RunningGate
        var agent: GateClient
        let snapshotter: GateClient

        /// The number of a request that is answered later.
        static let late: UInt32 = 77

        init(state: String? = nil, program: String = Programs.path("chunkgate"), arguments: [String] = []) throws {
            gate = try RunningGate(ScratchDirectory("tenants"), state: state, program: program, arguments: arguments)
            agent = try gate.connect()
            snapshotter = try gate.connectSnapshotter()
        }

        /// Writes a layer up to its end.
        func append(_ image: Image) throws {
            try #require(try agent.ask(.beginLayer(image.layer)) == TenantTests.done)
            let append = GateProtocol.Request.appendLayer(image.layer, count: UInt32(image.archive.count))
            try #require(try agent.ask(append, [GateImage.sealed(image.archive)]) == TenantTests.done)
        }

        func write(_ image: Image) throws {
            try append(image)
            try #require(try agent.ask(.endLayer(image.layer)) == TenantTests.done)
        }

        func pull(_ image: Image) throws {
            try write(image)
            let files: [File] = try image.pullFiles.map(GateImage.sealed)
            try #require(errno(try agent.ask(.openPull(manifest: image.digest), files)) == 0)
        }

        /// Sends a request, and holds it at a system call of these threads.
        func stall(
            _ request: GateProtocol.Request, _ files: [[UInt8]] = [], of client: GateClient,
            at call: String = "sync_file_range", in threads: String = "bootstraps"
        ) throws -> SystemCallFault {
            let fault = try SystemCallFault(.stall, of: [call], inThreads: threads, of: try gate.child())
            try client.send(request, number: Self.late, files.map(GateImage.sealed))
            try #require(Wait.until(.seconds(20)) { fault.isReached })
            return fault
        }

        /// Lets the stalled request go on, and returns its errno.
        func finish(_ fault: SystemCallFault, of client: GateClient) throws -> Int32 {
            fault.end()
            return try client.event { event, number in number == Self.late ? errno(event) : nil }
        }

        /// Whether the stalled request is answered.
        func hasReplied(to client: GateClient) -> Bool {
            (try? client.event(seconds: 0) { _, number in number == Self.late ? true : nil }) == true
        }

        func errno(_ event: GateProtocol.Event) -> Int32 {
            if case .reply(let errno, _, _) = event { Int32(errno) } else { 0 }
        }

        func text(_ path: String) -> String { TemporaryDirectory.text(of: "\(gate.state)/gate/\(path)") }
        func names(_ path: String) -> [String]? { try? storedEntries("\(gate.state)/gate/\(path)") }
    }

    static let done = GateProtocol.Event.reply(errno: 0, value: 0, message: "")

    let slow = Image("slow")
    let small = Image("small")

    // MARK: Time

    @Test func aLayerIsAddedAndRemovedWhileAnothersBootstrapIsBuilt() throws {
        let node = try Node()
        defer { node.gate.killAndUnmount() }
        try [slow, small].forEach(node.pull)
        let fault = try node.stall(slow.adding(1), of: node.snapshotter)
        try node.snapshotter.send(slow.adding(1), number: 78)
        #expect(try node.snapshotter.ask(small.adding(2)) == Self.done)
        #expect(node.text("lower/2/fs/small") == "small")
        #expect(try node.snapshotter.ask(.removeSnapshot(id: 2)) == .reply(errno: 0, value: 1, message: ""))
        #expect(try node.finish(fault, of: node.snapshotter) == 0)
        #expect(try node.snapshotter.event { event, number in number == 78 ? event : nil } == Self.done)
        #expect(node.text("lower/1/fs/slow") == "slow" && node.names("images")?.count == 1)
    }

    @Test func anImageIsMountedWhileAnothersBootstrapIsBuilt() throws {
        let node = try Node()
        defer { node.gate.killAndUnmount() }
        try [slow, small].forEach(node.write)
        let fault = try node.stall(.openOCIImage(manifest: slow.digest, mount: true), slow.documents, of: node.agent)
        _ = try node.agent.ask(
            .openOCIImage(manifest: small.digest, mount: true), small.documents.map(GateImage.sealed))
        #expect(node.text("images/\(small.digest.hex)/mnt/small") == "small")
        #expect(try node.finish(fault, of: node.agent) == 0)
        #expect(node.text("images/\(slow.digest.hex)/mnt/slow") == "slow")
    }

    @Test func aLayerIsAddedWhileAnothersSpaceIsFreed() throws {
        let node = try Node()
        defer { node.gate.killAndUnmount() }
        try [slow, small].forEach(node.pull)
        #expect(try node.snapshotter.ask(slow.adding(1)) == Self.done)
        let fault = try node.stall(.removeSnapshot(id: 1), of: node.snapshotter, at: "ftruncate", in: "admin")
        #expect(try node.snapshotter.ask(small.adding(2)) == Self.done)
        #expect(node.text("lower/2/fs/small") == "small")
        #expect(!node.hasReplied(to: node.snapshotter), "the space is not free yet")
        #expect(try node.finish(fault, of: node.snapshotter) == 0)
        #expect(node.names("blobs")?.count == 1)
    }

    @Test func aSnapshotIsMeasuredAndSealedWhileAnotherIsMeasured() throws {
        let node = try Node()
        defer { node.gate.killAndUnmount() }
        for id: UInt64 in [1, 2] { _ = try node.snapshotter.ask(.makeSnapshot(id: id, like: .none)) }
        let fault = try node.stall(.snapshotUsage(id: 1), of: node.snapshotter, at: "getdents64", in: "usage")
        #expect(node.errno(try node.snapshotter.ask(.snapshotUsage(id: 2))) == 0)
        #expect(node.errno(try node.snapshotter.ask(.makeSnapshot(id: 2, like: .snapshot(2)))) == 0)
        #expect(try node.finish(fault, of: node.snapshotter) == 0)
    }

    @Test func aLayerIsAddedWhileALargeNativeBootstrapIsChecked() throws {
        let node = try Node()
        defer { node.gate.killAndUnmount() }
        let tree: String = try node.gate.scratch.makeDirectory("tree")
        try File(path: tree + "/file", flags: O_CREAT | O_WRONLY).writeAll([UInt8](repeating: 1, count: 5000), at: 0)
        let large: GateImage = try GateImage(tree: tree, in: node.gate.scratch).with(padding: 4 << 20)
        try node.pull(small)
        let fault = try node.stall(
            .openImage(manifest: large.digest, mount: true, blobCount: 1),
            [large.manifest, large.bootstrap, large.indexFile], of: node.agent, in: "big-bootstrap")
        #expect(try node.snapshotter.ask(small.adding(2)) == Self.done)
        #expect(try node.finish(fault, of: node.agent) == 0)
        #expect(node.names("images/\(large.digest.hex)/mnt") == ["file"])
        let damaged: GateImage = try large.with(bootstrapByte: 1024)
        let request = GateProtocol.Request.openImage(manifest: damaged.digest, mount: true, blobCount: 1)
        #expect(node.errno(try node.agent.ask(request, damaged.files())) == EINVAL)
    }

    @Test func aChunkIsFilledWhileAnothersExtentsAreShared() throws {
        let node = try Node()
        defer { node.gate.killAndUnmount() }
        let tree: String = try node.gate.scratch.makeDirectory("tree")
        try File(path: tree + "/file", flags: O_CREAT | O_WRONLY)
            .writeAll([UInt8](repeating: 1, count: 4 * GateImage.chunkSize), at: 0)
        let image: GateImage = try GateImage(tree: tree, in: node.gate.scratch)
        let blob: UInt32 = try node.agent.open(image).blobs[0].handle
        let chunks: [GateProtocol.ChunkAddress] = (0..<3).map { .init(blob: blob, chunk: $0) }
        for at in chunks[..<2] { try node.agent.fill(at, image.chunk(0)) }
        let fault = try SystemCallFault(
            .stall, of: ["ioctl"], onFile: image.blobDirectory(node.gate.state) + "/data", of: try node.gate.child())
        try node.agent.send(.copy(to: chunks[1], from: chunks[0]))
        try #require(Wait.until(.seconds(20)) { fault.isReached })
        #expect(try node.agent.fill(chunks[2], image.chunk(2)) == .resident)
        fault.end()
        #expect(try node.agent.filled(chunks[1], slot: GateProtocol.noSlot) == .resident)
    }

    @Test func aViewIsMountedWhileAnothersMountStalls() throws {
        let node = try Node()
        defer { node.gate.killAndUnmount() }
        try [slow, small].forEach(node.pull)
        #expect(try node.snapshotter.ask(slow.adding(1)) == Self.done)
        #expect(try node.snapshotter.ask(small.adding(2)) == Self.done)
        let fault = try SystemCallFault(.stall, of: ["mkdir", "mkdirat"], inThreads: "view", of: try node.gate.child())
        let texts = Monitor<[String]>([])
        func read(_ name: String, of image: Image) throws {
            let path: String = "\(node.gate.state)/gate/views/images/\(image.digest.hex)/fs/\(name)"
            try LinuxSystem.Thread.start("reader") {
                let text: String = TemporaryDirectory.text(of: path)
                texts.withLock { $0.append(text) }
            }.detach()
        }
        try read("slow", of: slow)
        try #require(Wait.until(.seconds(20)) { fault.isReached })
        try read("small", of: small)
        #expect(Wait.until(.seconds(20)) { texts.withLock { $0 == ["small"] } })
        fault.end()
        #expect(Wait.until(.seconds(20)) { texts.withLock { $0.sorted() == ["slow", "small"] } })
    }

    // MARK: Changes during a build

    @Test func aSnapshotThatIsRemovedDuringItsBuildLeavesNothing() throws {
        let node = try Node()
        defer { node.gate.killAndUnmount() }
        try node.pull(slow)
        let fault = try node.stall(slow.adding(1), of: node.snapshotter)
        #expect(try node.snapshotter.ask(.removeSnapshot(id: 1)) == .reply(errno: 0, value: 1, message: ""))
        #expect(try node.finish(fault, of: node.snapshotter) == ENOENT)
        #expect(Wait.until(.seconds(20)) { node.names("images") == [] && node.names("lower") == [] })
    }

    /// The earlier headers may have been an indexer's false ones.
    @Test func theBootstrapOfAReplacedLayerIsNotUsed() throws {
        let node = try Node()
        defer { node.gate.killAndUnmount() }
        try node.pull(slow)
        let fault = try node.stall(slow.adding(1), of: node.snapshotter)
        #expect(try node.snapshotter.ask(.endPull(manifest: slow.digest)) == Self.done)
        #expect(node.names("layers") == [])
        try node.pull(slow)
        #expect(try node.finish(fault, of: node.snapshotter) == EAGAIN)
        #expect(try node.snapshotter.ask(slow.adding(1)) == Self.done)
        #expect(node.text("lower/1/fs/slow") == "slow")
    }

    @Test func noImageIsAddedBehindTheNextAgent() throws {
        var node = try Node()
        defer { node.gate.killAndUnmount() }
        try node.write(slow)
        let fault = try node.stall(.openOCIImage(manifest: slow.digest, mount: true), slow.documents, of: node.agent)
        node.agent.close()
        node.agent = try node.gate.connect()
        #expect(try node.agent.ask(.list) == .end)
        fault.end()
        #expect(Wait.until(.seconds(20)) { node.names("images") == [] })
        #expect(try node.agent.ask(.list) == .end)
    }

    @Test func theNextWorkerAddsTheLayerOfAnInterruptedBuild() throws {
        let node = try Node()
        defer { node.gate.killAndUnmount() }
        try node.pull(slow)
        let fault = try node.stall(slow.adding(1), of: node.snapshotter)
        kill(try node.gate.child(), SIGKILL)
        fault.end()
        #expect(node.snapshotter.waitClosed())
        #expect(try node.gate.connectSnapshotter().ask(slow.adding(1)) == Self.done)
        #expect(node.text("lower/1/fs/slow") == "slow" && node.names("images")?.count == 1)
    }

    // MARK: Inodes

    @Test func theFilesOfALayerTakeNoInodesOfTheDisk() throws {
        let disk = try LoopFileSystem(.ext4, size: 16 << 20)
        let node = try Node(state: disk.path + "/state")
        defer { withExtendedLifetime(disk) { node.gate.killAndUnmount() } }
        func freeInodes() throws -> Int {
            var status = statvfs()
            try retrying("statvfs") { statvfs(disk.path, &status) }
            return Int(status.f_ffree)
        }
        let before = try freeInodes()
        let many = Image("many", entries: before + 1)
        try node.pull(many)
        #expect(try node.snapshotter.ask(many.adding(1)) == Self.done)
        #expect(node.text("lower/1/fs/many") == "many" && node.names("lower/1/fs")?.count == before + 2)
        #expect(try before - freeInodes() < 40)
    }

    @Test func aLayerIsAddedWhileAnothersInodesAreSpread() throws {
        let node = try Node()
        defer { node.gate.killAndUnmount() }
        let large = Image("large", entries: 1200, attributeBytes: 4000)
        try [large, small].forEach(node.pull)
        #expect(try node.snapshotter.ask(large.adding(1, isRestored: true)) == Self.done)
        let name = try #require(node.names("images")?.first { !$0.hasPrefix(".") })
        let path = "\(node.gate.state)/gate/images/\(name)/spread.erofs"
        let fault = try SystemCallFault(.stall, of: ["unlink", "unlinkat"], onFile: path, of: try node.gate.child())
        try node.snapshotter.send(.mountLayers([1]), number: Node.late)
        try #require(Wait.until(.seconds(20)) { fault.isReached })
        #expect(try node.snapshotter.ask(small.adding(2)) == Self.done)
        #expect(try node.finish(fault, of: node.snapshotter) == 0)
        #expect(node.text("lower/1/fs/large") == "large")
    }
}
