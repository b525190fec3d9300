import Catalogue
import ChunkCore
import Concurrency
import FetchScheduling
import Fetching
import HTTPTransfer
import Integrity
import PeerNetwork
import Synchronization

/// The file data of a layer as peers have it.
package struct PeerBlob: Sendable {
    package let id: WireID
    package let index: ChunkIndex
    let key: ManifestKey
    fileprivate var deltas: (plan: DeltaPlan, plans: DeltaPlans)?
    /// The chunks that the plan's base has too.
    private var copies: [Int: DeltaBase] = [:]

    /// The id covers the index's digest, so an invalid index never leads to an honest peer.
    package init(_ blob: BlobKey, index: ChunkIndex, key: LayerKey) {
        (id, self.index, self.key) = (key.id(of: blob), index, key.key)
    }

    /// Uses an earlier build of the layer that this node has.
    package mutating func use(_ plan: DeltaPlan, of plans: DeltaPlans) {
        (deltas, copies) = ((plan, plans), plans.copies(of: index, in: plan))
    }

    /// Reads and verifies a run that the earlier build has. Nil if it has to come from a peer. It blocks.
    package func copy(of run: Range<Int>) -> [UInt8]? {
        var bytes: [UInt8] = []
        for chunk in run {
            let added: Void? = copies[chunk]?.withBytes {
                index[chunk].hash($0) == index[chunk].digest ? bytes.append(contentsOf: $0) : nil
            }
            if added == nil { return nil }
        }
        return bytes
    }

    /// Consecutive chunks that one request can ask for, of up to a piece's size each. All or none of them have a copy.
    package var runs: [Range<Int>] {
        var (runs, first): ([Range<Int>], Int) = ([], 0)
        for chunk in 0..<index.count {
            let size: UInt64 = index[chunk].range.upperBound - index[first].range.lowerBound
            let isFull: Bool = size > LayerPieces.size || chunk - first == PeerProtocol.maxCount
            guard chunk > first, isFull || (copies[chunk] == nil) != (copies[first] == nil) else { continue }
            runs.append(first..<chunk)
            first = chunk
        }
        return first < index.count ? runs + [first..<index.count] : runs
    }

    func part(_ chunk: Int) -> PeerPart {
        PeerPart(
            kind: .piece, id: id, number: chunk, count: index.count, key: key, digest: index[chunk].digest,
            size: LayerPieces.size)
    }
}

extension PeerTransfers {
    /// Fetches one of the blob's `runs` from the peers that have it, and verifies each chunk.
    /// - Returns: nil if no peer has them.
    package func fetch(
        _ run: Range<Int>, of blob: PeerBlob, in repository: String, within timeout: Duration, isLastResort: Bool,
        isBackground: Bool, on work: WorkQueue
    ) async throws -> [UInt8]? {
        var (bytes, rest): ([UInt8], Range<Int>) = ([], run)
        // One deadline in proportion to the size, so that a peer cannot stall a pull with many tiny chunks.
        let size: UInt64 = blob.index[run.upperBound - 1].range.upperBound - blob.index[run.lowerBound].range.lowerBound
        let end: Duration = view.now + timeout * max(0.2, Double(size) / Double(LayerPieces.size))
        while true {
            let part: PeerPart = blob.part(rest.lowerBound)
            let sender: NodeName? = try await search(
                for: part, of: repository, in: .last, within: end - view.now, isLastResort: isLastResort
            ) { _, peer, time in
                let (result, response): (ChunkFetchResult, ChunkRun) = try await request(
                    rest, blob, peer, time, rank: isBackground ? .background : .ahead)
                if let outcome = Self.outcome(of: result) { return outcome }
                let found = await work.run { [rest] in response.verified(rest, of: blob.index) }
                if found.isWrong {
                    let chunk: Int = min(rest.lowerBound + found.count, rest.upperBound - 1)
                    view.quarantine(peer.name, because: "sent corrupt data for chunk \(chunk) of a layer")
                    report([blob.part(chunk)], of: blob.index[chunk].digest, in: repository, from: peer.name)
                    return .answered
                }
                bytes += found.bytes
                rest = rest.dropFirst(found.count)
                return nil
            }
            if sender == nil { return nil }
            if rest.isEmpty { return bytes }
        }
    }

    private func request(
        _ chunks: Range<Int>, _ blob: PeerBlob, _ peer: PeerEndpoint, _ time: Duration, rank: PeerRank
    ) async throws -> (ChunkFetchResult, ChunkRun) {
        let offer = CompressionOffer(
            linkRate: client.linkRate(from: peer.name), isOtherZone: view.isInOtherZone(peer.name),
            isReaderBlocked: false)
        let deltas: OfferedDeltas? = blob.deltas.flatMap {
            offer.invitesDeltas(for: rank) ? $1.offer($0, for: chunks, of: blob.index, to: peer.name) : nil
        }
        let request = ChunkRequest(
            chunk: blob.part(chunks.lowerBound).request(asker: view.own, supplier: peer.name).part, blob: blob.id,
            at: chunks.lowerBound, count: chunks.count, rank: rank, wait: .zero, fetch: false, trace: nil,
            compression: offer, deltas: deltas?.offer)
        let sizes: [Int] = chunks.map { blob.index[$0].size }
        return try await withPeerTimeout(time, peer.name) { [client] in
            let response = Mutex(ChunkRun())
            let take: SourceExchange.FramedSink = { piece, frame in
                response.withLock { $0.append(piece, of: frame) }
                return .continue
            }
            let result: ChunkFetchResult = try await client.fetch(
                request, from: peer, limit: UInt64(sizes.reduce(0, +)), handle: try client.begin(),
                frames: FrameSink(sizes: sizes, deltas: deltas, take: take), sink: { take($0, nil) })
            return (result, response.withLock { $0 })
        }
    }
}
