import Catalogue
import ChunkCore
import ControlAPI
import FetchScheduling
import Gossip
import PeerNetwork
import Settings
import Synchronization

/// Reports on peers, for people.
extension ClusterNode {
    package func peers() -> PeersReply {
        let time = view.now
        let state = view.snapshot
        let others: [ClusterProblem] = diagnosis(state).all()
        let reasons: [String?: String] = Dictionary(others.map { ($0.node, $0.reason) }) { first, _ in first }
        var summaries: [PeerSummary] = state.membership.members.map { summary($0, state, time) }
        for index in summaries.indices { summaries[index].problem = reasons[summaries[index].name] }
        return PeersReply(
            enabled: true, node: own.text, trustDomain: dependencies.settings.trustDomain,
            certificateExpires: store.current?.notAfter, peers: summaries,
            problems: problems() + PeerDiagnosis.abridged(others))
    }

    /// The number of names on the deny list in use; nil without a list.
    package var deniedCount: Int? { dependencies.settings.denyFile.isEmpty ? nil : store.current?.denied.count }

    /// The size of the content index: number of blobs, and bytes of memory.
    package var indexSize: (blobs: UInt64, bytes: UInt64) {
        let index = view.state.withLock { $0.index }
        return (UInt64(index.blobCount), UInt64(index.byteCount))
    }

    private func summary(_ member: Member, _ state: ClusterState, _ time: Duration) -> PeerSummary {
        let name = member.record.name
        var summary = PeerSummary(
            name: name.text, state: name == own ? "self" : "\(member.state)", zone: member.record.zone,
            address: member.record.address, version: member.record.version)
        if view.removed.withLock({ $0.contains(member) }) { summary.state = "\(MemberState.left)" }
        summary.commit = member.record.commit.isEmpty ? nil : member.record.commit
        summary.roundTripSeconds = member.roundTrip.map { $0 / .seconds(1) }
        let sent: PeerBytes = responder.given.withLock { $0[name] } ?? PeerBytes()
        let received: [PeerBytes] = [client, transfers.client].compactMap { $0.receivedBytes[name] }
        (summary.sentBytes, summary.sentChunkBytes) = (sent.all, sent.chunks)
        summary.receivedBytes = received.reduce(0) { $0 + $1.all }
        summary.receivedChunkBytes = received.reduce(UInt64(0)) { $0 + $1.chunks }
        summary.identity = "spiffe://\(dependencies.settings.trustDomain)/chunkd/node/\(name)"
        if let status = state.selector.status(of: name, now: time) {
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

    // MARK: - The sources of a chunk

    /// Limit of nodes named in an answer.
    static let maxExplained = 64

    /// Adds the facts about peers to a blob: the nodes that have it, and those that would be asked for its chunk. Adds
    /// nothing when the blob is not shared. `others` are the stores and the registry.
    package func explain(_ key: BlobKey, chunk: Int?, others: [ExplainedSource], _ reply: inout ExplainedBlob) {
        let time = view.now
        let state = view.snapshot
        guard var swarm = blobs.table.withLock({ $0.swarms[key] }), swarm.count > 0 else { return }
        swarm.chooseID(for: own, in: state.index)
        let absent = (0..<swarm.count).first { !swarm.isResident($0) }
        let chunk = min(chunk ?? absent ?? 0, swarm.count - 1)
        let segment = swarm.layout.segment(of: chunk)
        let standings = state.index.standings(of: swarm.id).filter { $0.name != own }
        reply.residentChunks = UInt64(swarm.residentCount)
        reply.sharing = swarm.ids[0].key == nil ? "public" : "manifest"
        reply.wireID = swarm.id.hex
        reply.trackers = state.index.trackers(of: swarm.id).map(\.text)
        reply.interestedNodes = UInt64(standings.count)
        reply.chunk = UInt64(chunk)
        reply.chunkDigest = swarm.layout.index[chunk].digest
        reply.chunkBytes = UInt64(swarm.layout.index[chunk].size)
        reply.segment = segment
        reply.holders = standings.prefix(Self.maxExplained).map { name, record in
            ExplainedHolder(
                node: name.text, zone: state.membership.member(name)?.record.zone ?? "", state: "\(record.state)",
                likelihood: record.probability(ofChunk: chunk, of: swarm.count),
                skipped: Self.skipped(name, state, time))
        }
        if swarm.isResident(chunk) {
            reply.sources.append(ExplainedSource("disk", why: "it is resident: reads do not block"))
        }
        // This uses a copy, since looking must not change later decisions.
        var selector = state.selector
        let plan = selector.plan(
            [(chunk, .demand)], of: swarm.id, layout: swarm.layout, index: state.index, now: time)
        reply.sources += (plan.first?.sources ?? []).map { Self.why($0, segment, standings, state) }
        reply.sources += others
        reply.sources += (plan.first?.lastResort ?? []).map { Self.why($0, segment, standings, state) }
    }

    private static func skipped(_ name: NodeName, _ state: ClusterState, _ now: Duration) -> String? {
        guard let status = state.selector.status(of: name, now: now) else { return nil }
        if let reason = status.quarantineReason { return "quarantined: \(reason)" }
        return status.backOff.map { "\(status.failed) failures, for \(Int($0 / .seconds(1)) + 1) s" }
    }

    private static func why(
        _ source: FetchSource, _ segment: UInt64, _ standings: [(name: NodeName, record: ContentRecord)],
        _ state: ClusterState
    ) -> ExplainedSource {
        guard case .peer(let name, let fetch) = source else { return ExplainedSource("\(source)", why: "") }
        if fetch {
            return ExplainedSource(
                name.text, why: "this node's parent in the tree of segment \(segment): fetches it for its children")
        }
        let zone = state.index.isSameZone(name, state.selector.own) ? ", same zone" : ""
        let says = standings.first { $0.name == name }.map { "\($0.record.state)" } ?? "reported by another node"
        return ExplainedSource(name.text, why: "has it (\(says)\(zone))")
    }
}
