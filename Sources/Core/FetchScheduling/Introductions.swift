import ChunkCore
import Gossip

/// Names the nodes that this one asks which chunks of a blob they have, when it joins their download.
///
/// A node owns segments from the moment that it joins, but others have fetched them in its place until then. Their
/// records are too coarse and too late to show that, so the owner would download those chunks again. The request also
/// tells them that this node is ready to fetch its share (`PeerSelector.noteReady`).
///
/// A start still costs extra downloads if the registry takes about a second per request while nodes also stall for up
/// to 1.5 s, because parents then count as hung.
///
/// A value without clock or I/O, for one blob.
package struct Introductions: Sendable {
    /// Nodes that are asked, each once. In a larger cluster they stand for the others, whose chunks they have received.
    package static let maxNodes: Int = 8
    /// For a blob with fewer chunks, the requests would cost more than a second download.
    package static let minChunks: Int = 4

    private var asked: [NodeName] = []
    private var interest: UInt64?

    package init() {}

    /// The nodes to ask now: those that became known since the last call, unless one has the whole blob.
    package mutating func next(
        for blob: WireID, chunkCount: Int, _ selector: PeerSelector, _ index: ContentIndex, now: Duration
    ) -> [NodeName] {
        let version = index.interestVersion(of: blob)
        guard chunkCount >= Self.minChunks, asked.count < Self.maxNodes, interest != version else { return [] }
        interest = version
        guard index.largestFraction(of: blob, besides: selector.own) != 1 else { return [] }
        // The order differs between nodes, so that they do not all ask the same ones.
        let nodes = index.rendezvous(blob, segment: selector.ownHash, limit: Self.maxNodes - asked.count) {
            $0 != selector.own && !asked.contains($0) && selector.isUsable($0, now: now)
        }
        asked += nodes
        return nodes
    }
}
