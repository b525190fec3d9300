import ChunkModel
import ChunkResolution
import ControlAPI
import Gossip
import PeerNetwork
import Settings
import Synchronization

/// Reports on peers, for people.
extension ClusterNode {
    package func peers() -> PeersReply {
        let time = now
        let state = snapshot
        let summaries = state.membership.members.map { summary($0, state, time) }
        return PeersReply(
            enabled: true, node: own.text, trustDomain: parts.settings.trustDomain,
            certificateExpires: store.current?.notAfter, peers: summaries)
    }

    /// A copy of the state, from which large clusters are described without the lock. Gossip, serving and the event
    /// loops need that. The copy shares its memory with the original until that changes.
    var snapshot: ClusterState { state.withLock { $0 } }

    /// The size of the content index: number of blobs, and bytes of memory.
    package var indexSize: (blobs: UInt64, bytes: UInt64) {
        let index = state.withLock { $0.index }
        return (UInt64(index.blobCount), UInt64(index.byteCount))
    }

    private func summary(_ member: Member, _ state: ClusterState, _ time: Duration) -> PeerSummary {
        let name = member.record.name
        var summary = PeerSummary(
            name: name.text, state: name == own ? "self" : "\(member.state)", zone: member.record.zone,
            address: member.record.address, version: member.record.version)
        summary.commit = member.record.commit.isEmpty ? nil : member.record.commit
        summary.roundTripSeconds = member.roundTrip.map { $0 / .seconds(1) }
        summary.sentBytes = state.given[name] ?? 0
        summary.identity = "spiffe://\(parts.settings.trustDomain)/chunkd/node/\(name)"
        if let status = state.selector.status(of: name, now: time) {
            summary.receivedBytes = status.bytesServed
            summary.requests = status.requests
            summary.failures = status.failed
            summary.throughputBytesPerSecond = status.throughput
            summary.score = status.score
            summary.backOffSeconds = status.backOff.map { $0 / .seconds(1) }
            summary.quarantine = status.quarantineReason
            summary.quarantineSeconds = status.quarantine.map { $0 / .seconds(1) }
        }
        // The records of a node that is gone are remembered, but do not count.
        guard name == own || state.index.isLive(name) else { return summary }
        let tally = state.index.tally(of: name)
        summary.completeBlobs = tally.complete
        summary.partialBlobs = tally.partial
        summary.registeredBlobs = tally.registered
        return summary
    }
}
