import Catalogue
import ChunkCore
import FetchScheduling
import Fetching
import Integrity
import LinuxSystem
import PeerNetwork
import Telemetry
import TestSupport
import Testing
import Zstandard

@testable import Cluster

/// A supplier has a private blob of three chunks, of which the last is missing.
@Suite struct DeltaTests {
    private let chunks: [[UInt8]]
    private let id: WireID
    private let swarm: Swarm
    private let file: File
    private var table: SharedBlobTable
    private let asker: NodeName

    init() throws {
        var generator = SeededGenerator(seed: 1)
        chunks = (0..<3).map { _ in generator.bytes(8192) }
        let index = try ChunkIndex(chunks: chunks.enumerated().map { (UInt64($0 + 1) * 8192, SHA256.hash($1)) })
        let (blob, key) = (BlobKey(blob: index[0].digest, index: index[1].digest), ManifestKey(manifest: [1]))
        id = WireID.blob(blob.blob, index: blob.index, key: key)
        (asker, table) = (try #require(NodeName("asker")), SharedBlobTable(own: try #require(NodeName("supplier"))))
        file = try File.memory(name: "blob")
        try file.writeAll(Array(chunks.joined()), at: 0)
        table.share(blob, as: id, key: key, layout: BlobLayout(raw: index))
        table.swarms[blob]?.file = file
        table.swarms[blob]?.set([0b011])
        swarm = try #require(table.swarms[blob])
    }

    private func offer(_ bases: [[Int]], proving proven: [[Int]]? = nil, with swarm: Swarm? = nil) throws -> DeltaOffer
    {
        let proof = (swarm ?? self.swarm).proof(of: proven ?? bases, in: id, asker: asker, supplier: table.own)
        return DeltaOffer(blob: id, proof: try #require(proof), bases: bases)
    }

    private func used(_ offer: DeltaOffer, by peer: NodeName? = nil) -> [Int: [UInt8]] {
        table.bases(of: ChunkRequest(chunk: id, blob: id, at: 0, deltas: offer), from: peer ?? asker)
            .compactMapValues { $0.withBytes { Array($0) } }
    }

    @Test func aChunkGetsAllOfItsBasesOrNone() throws {
        #expect(used(try offer([[0, 1], [], [1, 2], [1]])) == [0: chunks[0] + chunks[1], 3: chunks[1]])
    }

    @Test func aBaseNeedsTheProofThatAChunkNeeds() throws {
        let withoutKey = Swarm(id: id, key: nil, layout: swarm.layout)
        let otherKey = Swarm(id: id, key: ManifestKey(manifest: [2]), layout: swarm.layout)
        for asker in [withoutKey, otherKey] { #expect(used(try offer([[0]], with: asker)).isEmpty) }
        #expect(used(try offer([[0]]), by: NodeName("eavesdropper")).isEmpty)
        #expect(used(try offer([[0], [1]], proving: [[0]])).isEmpty)
        #expect(used(try offer([[0], [9]], proving: [[0]])).isEmpty)
    }

    @Test(arguments: ["0+1+2+3+4", "x", ",", "-1", "12345678901", String(repeating: "1,", count: 64) + "1", "1 2"])
    func aMalformedOfferCountsAsNone(bases: String) throws {
        func parsed(_ bases: String) throws -> DeltaOffer? {
            let target = PeerCall.chunks(ChunkRequest(chunk: id, blob: id, at: 0)).target
            let call = try PeerCall(method: "GET", target: target) {
                $0 == "chunkd-bases" ? "\(id.hex) \(id.hex) \(bases)" : nil
            }
            if case .chunks(let request) = call { return request.deltas } else { return nil }
        }
        #expect(try parsed(bases) == nil)
        #expect(try parsed("4+5,,6") == DeltaOffer(blob: id, proof: id, bases: [[4, 5], [], [6]]))
    }

    @Test(arguments: [false, true]) func aDeltaAgainstADamagedBaseBlamesNobodyAndIsNotOfferedAgain(isDamaged: Bool)
        throws
    {
        let new = [7, 7, 7] + chunks[1].dropLast(3)
        let index = try ChunkIndex(chunks: [(8192, SHA256.hash(new))])
        var frame = [UInt8](repeating: 0, count: FrameCompressor.bound(rawSize: new.count))
        let size = try new.withUnsafeBytes { new in
            try chunks[1].withUnsafeBytes { base in
                try frame.withUnsafeMutableBytes { try FrameCompressor.delta(new, from: base, into: $0) }
            }
        }
        #expect(size < 64)
        if isDamaged { try file.writeAll([~chunks[1][100]], at: 8192 + 100) }
        let plan = DeltaPlan(base: try #require(table.byID[id]), bases: [[1]])
        let deltas = OfferedDeltas(
            offer: try offer([[1]]), plan: plan, index: index, first: 0, bases: swarm.bases([[1]]),
            results: ClusterMetrics(MetricsRegistry()).deltas)
        var run = ChunkRun()
        frame.prefix(size).withUnsafeBytes { run.append($0, of: PeerFrame(size: size, deltas: deltas)) }
        #expect(run.verified(0..<1, of: index) == (isDamaged ? ([], 0, false) : (new, 1, false)))
        #expect(plan.bases(of: 0..<1) == [isDamaged ? [] : [1]])
    }
}
