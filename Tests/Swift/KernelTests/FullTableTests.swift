import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import TestSupport
import Testing

/// The gate's tables of images, blobs and chunks are limits of capacity.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct FullTableTests {
    @Test func aNewLayerIsRefusedBeforeItsBytesAndADamagedOneIsRepaired() throws {
        var node = try TenantTests.Node()
        defer { node.gate.killAndUnmount() }
        let (old, new) = (TenantTests.Image("old"), TenantTests.Image("new"))
        try node.pull(old)
        let others: [Digest] = try node.gate.addPulls(4095, closing: node.agent)
        node.agent = try node.gate.connect()
        let refusal: GateProtocol.Event = try node.agent.ask(.beginLayer(new.layer))
        #expect(node.errno(refusal) == ENOSPC && "\(refusal)".contains("too many images on this node"))
        let file = FileContent(digest: new.layer, size: 1)
        #expect(node.errno(try node.agent.ask(.beginFile(file, again: false))) == ENOSPC)
        #expect(node.names("layers") == [old.layer.hex])

        #expect(node.errno(try node.agent.ask(.beginLayer(old.layer))) == EEXIST)
        try File(path: "\(node.gate.state)/gate/layers/\(old.layer.hex)/headers.zst", flags: O_WRONLY).truncate(to: 1)
        try node.pull(old)

        #expect(try node.gate.connectSnapshotter().ask(.endPull(manifest: others[0])) == TenantTests.done)
        try node.pull(new)
    }

    @Test func noNewImageTakesMoreThanHalfOfTheChunks() throws {
        let node = try TenantTests.Node()
        defer { node.gate.killAndUnmount() }
        let index: File = try File.memory(name: "index", size: Limits.maxChunkIndexSize)
        try index.seal(2 | 4 | 8)
        let digest: Digest = SHA256.hash([0])
        func open(blobs: Int) throws -> Int32 {
            let files: [File] = try [[1], [1]].map(GateImage.sealed) + Array(repeating: index, count: blobs)
            return node.errno(
                try node.agent.ask(.openImage(manifest: digest, mount: false, blobCount: .init(blobs)), files))
        }
        // With EIO it has passed this check, and its manifest is wrong.
        #expect(try [open(blobs: 8), open(blobs: 9)] == [EIO, EFBIG])
        try Directory.create("\(node.gate.state)/gate/images/\(digest.hex)", mode: 0o700)
        #expect(try open(blobs: 9) == EIO, "a stored image may be repaired")
    }
}

extension RunningGate {
    /// Records pulls without layers, and replaces the worker so that it reads them. Each counts as an image in use.
    func addPulls(_ count: Int, closing client: GateClient) throws -> [Digest] {
        try Directory.create(state + "/gate/pulls", mode: 0o700)
        let manifests: [Digest] = (0..<count).map { SHA256.hash(Array("\($0)".utf8)) }
        for manifest in manifests {
            try File(path: "\(state)/gate/pulls/\(manifest.hex)", flags: O_CREAT | O_WRONLY)
                .writeAll(SHA256.hash(Array("chunkd-pull 1\0".utf8) + manifest.rawBytes).rawBytes, at: 0)
        }
        Glibc.kill(try child(), SIGKILL)
        try #require(client.waitClosed())
        return manifests
    }
}
