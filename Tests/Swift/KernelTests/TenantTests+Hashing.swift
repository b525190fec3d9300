import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import TestSupport
import Testing

/// Metadata of more than 4 MiB is checked without the lock of images.
extension TenantTests {
    /// The requests that hash a layer's headers or a bootstrap.
    enum Hashing: CaseIterable {
        case endLayer, openPull, findLayer, addLayer, openOCIImage, mountLayers, nativeMount, nativeMountForContainers
    }

    private struct Call {
        let request: GateProtocol.Request
        var files: [[UInt8]] = []
        let client: GateClient
        /// The file that is hashed.
        let path: String
    }

    /// Its compressed headers and its bootstrap both exceed 4 MiB.
    private static let large = Image("large", entries: 1300, attributeBytes: 3500)

    /// Brings a node to the state before the request.
    private func prepare(_ kind: Hashing, on node: Node) throws -> Call {
        let (large, root): (Image, String) = (Self.large, node.gate.state + "/gate")
        let headers: String = "\(root)/layers/\(large.layer.hex)/headers.zst"
        switch kind {
        case .endLayer:
            try node.append(large)
            let staged: String = "\(root)/layers/.new-\(large.layer.hex)/headers.zst"
            return Call(request: .endLayer(large.layer), client: node.agent, path: staged)
        case .openPull:
            try node.write(large)
            let request: GateProtocol.Request = .openPull(manifest: large.digest)
            return Call(request: request, files: large.pullFiles, client: node.agent, path: headers)
        case .openOCIImage:
            try node.write(large)
            let request: GateProtocol.Request = .openOCIImage(manifest: large.digest, mount: true)
            return Call(request: request, files: large.documents, client: node.agent, path: headers)
        case .findLayer, .addLayer:
            try node.pull(large)
            let request: GateProtocol.Request =
                kind == .addLayer ? large.adding(1) : .findLayer(manifest: large.digest, chain: large.layer)
            return Call(request: request, client: node.snapshotter, path: headers)
        case .mountLayers:
            try node.pull(large)
            try #require(try node.snapshotter.ask(large.adding(1, isRestored: true)) == Self.done)
            let name: String = try #require(node.names("images")?.first { !$0.hasPrefix(".") })
            let path: String = "\(root)/images/\(name)/bootstrap.erofs"
            return Call(request: .mountLayers([1]), client: node.snapshotter, path: path)
        case .nativeMount, .nativeMountForContainers:
            var random = SeededGenerator.ofThisRun()
            let image: GateImage = try GateImage.random("native", chunks: 1, using: &random, in: node.gate.scratch)
                .image.with(padding: 4 << 20)
            _ = try node.agent.open(image, mount: false)
            return Call(
                request: .openImage(manifest: image.digest, mount: true, blobCount: 0),
                client: kind == .nativeMount ? node.agent : node.snapshotter,
                path: "\(root)/images/\(image.digest.hex)/bootstrap.erofs")
        }
    }

    /// Sends the request, and holds it at its `number`-th read of the file.
    private func stall(_ call: Call, at number: Int = 1, on node: Node) throws -> SystemCallFault {
        let fault = try SystemCallFault(
            .stall, at: number, of: ["mmap", "read", "pread64"], onFile: call.path, of: try node.gate.child())
        try call.client.send(call.request, number: Node.late, call.files.map(GateImage.sealed))
        try #require(Wait.until(.seconds(20)) { fault.callCount >= number })
        return fault
    }

    @Test(arguments: Hashing.allCases)
    func aLayerIsPulledAndMountedWhileAnothersMetadataIsHashed(_ kind: Hashing) throws {
        let node = try Node()
        defer { node.gate.killAndUnmount() }
        let call: Call = try prepare(kind, on: node)
        let fault: SystemCallFault = try stall(call, on: node)
        defer { fault.end() }
        try node.pull(small)
        #expect(try node.snapshotter.ask(small.adding(2)) == Self.done)
        #expect(node.text("lower/2/fs/small") == "small" && !node.hasReplied(to: call.client))
        #expect(try node.finish(fault, of: call.client) == 0)
    }

    @Test(arguments: [Hashing.findLayer, .nativeMount])
    func bytesThatChangeAfterTheyWereHashedAreNotUsed(_ kind: Hashing) throws {
        let node = try Node()
        defer { node.gate.killAndUnmount() }
        let call: Call = try prepare(kind, on: node)
        let fault: SystemCallFault = try stall(call, at: 2, on: node)
        try File(path: call.path, flags: O_WRONLY).writeAll(Array("damage".utf8), at: 100)
        #expect(try node.finish(fault, of: call.client) == ENOENT)
    }

    @Test(arguments: ["auto", "tree"])
    func aViewMountsSeveralLargeLayers(engine: String) throws {
        let node = try Node(arguments: ["--engine", engine])
        defer { node.gate.killAndUnmount() }
        try node.pull(Self.large)
        let lower: GateProtocol.Request = Self.large.adding(1, isRestored: true)
        let upper: GateProtocol.Request = .addLayer(
            .init(id: 2, chain: Self.large.layer, manifest: Self.large.digest, isRestored: true, below: [1]))
        for request in [lower, upper] { try #require(try node.snapshotter.ask(request) == Self.done) }
        #expect(node.text("views/images/\(Self.large.digest.hex)/fs/large") == "large")
        let mounted = try node.snapshotter.ask(.mountLayers([2, 1]))
        guard case .reply(errno: 0, value: 0, _) = mounted else { throw FixtureError("not mounted: \(mounted)") }
        #expect(node.text("lower/1/fs/large") == "large" && node.text("lower/2/fs/large") == "large")
    }

    @Test func aRequestIsAnsweredBetweenTwoChunkIndexesOfANativeImage() throws {
        let node = try Node()
        defer { node.gate.killAndUnmount() }
        let index: [UInt8] = try ChunkIndex(chunks: (1...60_000).map { (UInt64($0) * 4096, small.layer) })
            .caibx(sizes: (4096, 4096, 4096))
        let (name, bootstrap): (Digest, [UInt8]) = (SHA256.hash(index), [1])
        let digests: [Digest] = [name, SHA256.hash(bootstrap), slow.layer, name, small.layer, name]
        let manifest: [UInt8] = Array(digests.map { "\"\($0)\"" }.joined().utf8)
        let first: Digest = SHA256.hash(slow.layer.rawBytes + name.rawBytes)
        let call = Call(
            request: .openImage(manifest: SHA256.hash(manifest), mount: false, blobCount: 2),
            files: [manifest, bootstrap, index, index], client: node.agent,
            path: "\(node.gate.state)/gate/blobs/.new-\(first.hex)/index.caibx")
        let fault: SystemCallFault = try stall(call, on: node)
        try node.agent.send(.closeImage(manifest: small.digest), number: 78)
        // The request is queued when this one is answered.
        _ = try node.agent.counters()
        fault.end()
        #expect(try node.agent.event { _, number in [78, Node.late].contains(number) ? number : nil } == 78)
        #expect(try node.finish(fault, of: node.agent) == EINVAL, "its bootstrap is invalid")
        #expect(node.names("blobs")?.count == 2)
    }
}
