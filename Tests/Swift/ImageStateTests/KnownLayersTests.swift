import ChunkCore
import Gossip
import ImageFormat
import Integrity
import LazyIndex
import Logging
import OCISpec
import RegistryClient
import TestSupport
import Testing

@testable import Concurrency
@testable import Fetching
@testable import ImageState

@Suite("Checkpoints of known layers") struct KnownLayersTests {
    @Test func checkpointsFollowTheSegmentsOfPeers() {
        #expect(GzipCheckpoints.segmentBytes == Rendezvous.segmentBytes)
    }

    /// A full pull and an indexer choose different ones.
    @Test func peersAreOfferedTheCheckpointsThatThisNodeHas() throws {
        let directory = try TemporaryDirectory(prefix: "chunkd-known-layers")
        defer { withExtendedLifetime(directory) {} }
        let content = try ContentStore(directory: directory.path + "/content")
        let part = #"{"mediaType":"a/b","digest":"\#(SHA256.hash([3]))","size":1}"#
        let text: String = """
            {"layers":[{"archive":"\(SHA256.hash([2]))","compressed":"\(SHA256.hash([1]))","voucher":"",
            "parts":{"voucher":\(part),"headers":\(part),"places":\(part)}}]}
            """
        let stored = try OCIJSON.decode(IndexDocument.self, from: Array(text.utf8))
        func offered() -> Digest? { stored.withCheckpoints(in: content).layers[0].parts.checkpoints?.digest }
        #expect(offered() == nil)
        let own = try #require(GzipCheckpoints.file(.init(), chunks: [0..<4096], files: [], size: 2048))
        try content.write(.checkpoints, stored.layers[0].pair.id, own)
        #expect(offered() == SHA256.hash(own))
        try content.write(.checkpoints, stored.layers[0].pair.id, [0])
        #expect(offered() == nil)
    }

    private func absentGate(in directory: String) throws -> GateClient {
        try GateClient(
            path: directory + "/gate.sock", arena: try Arena(slotSize: 4096, slotCount: 1),
            fetchQueue: FetchEventQueue(), logger: Logger(label: "test"))
    }

    /// A pull skips the check of the agent's access only for a written layer.
    @Test func aLayerThatIsTakenAnewNoLongerCountsAsWritten() throws {
        let directory = try TemporaryDirectory(prefix: "chunkd-known-layers")
        defer { withExtendedLifetime(directory) {} }
        let content = try ContentStore(directory: directory.path + "/content")
        let gate = try absentGate(in: directory.path)
        let layers = KnownLayers(gate: gate, content: content, disk: try WorkQueue("test", threads: 1))
        let layer: Digest = SHA256.hash([1])
        #expect(!layers.isWritten(layer))
        layers.noteWritten(layer)
        #expect(layers.isWritten(layer))
        layers.forget(layer)
        #expect(!layers.isWritten(layer))
    }

    /// Without its checkpoints, every read of a layer downloads it from the start.
    @Test func aLayerThatWasRemovedAndPulledAgainHasThemAfterARestart() async throws {
        let directory = try TemporaryDirectory(prefix: "chunkd-known-layers")
        defer { withExtendedLifetime(directory) {} }
        let content = try ContentStore(directory: directory.path + "/content")
        let gate = try absentGate(in: directory.path)
        let disk = try WorkQueue("test", threads: 1)
        let pair = LayerPair(stored: SHA256.hash([1]), content: SHA256.hash([2]))
        let checkpoints = try #require(GzipCheckpoints.file(.init(), chunks: [0..<4096], files: [], size: 2048))

        let layers = KnownLayers(gate: gate, content: content, disk: disk)
        try await layers.add(checkpoints: checkpoints, of: pair)
        #expect(await layers.checkpoints(of: pair) != nil)
        content.removeCheckpoints(of: pair)
        #expect(await !layers.hasStoredCheckpoints(of: pair))
        try await layers.add(checkpoints: checkpoints, of: pair)

        let restarted = KnownLayers(gate: gate, content: content, disk: disk)
        #expect(await restarted.checkpoints(of: pair) != nil)
    }
}
