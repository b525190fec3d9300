import ChunkCore
import FetchScheduling
import Gossip
import PeerNetwork
import Synchronization

extension ClusterView {
    func noteTimeout(of peer: NodeName) { state.withLock { [now] in $0.selector.noteTimeout(of: peer, now: now) } }

    /// Begins the probes that `PeerSelector` asks for.
    func probePeers(with client: PeerClient) {
        for peer in state.withLock({ [now] in $0.selector.takeProbes(now: now) }) {
            guard state.withLock({ $0.index.isLive(peer) }), let endpoint: PeerEndpoint = endpoint(of: peer) else {
                state.withLock { $0.selector.noteGone(peer) }
                continue
            }
            Task {
                var result: PeerSelector.ProbeResult = .answered
                let time: Duration = PeerSelector.probeTime * slowdown(of: peer)
                if await client.ignoresProbe(endpoint, inSmallPackets: false, within: time) {
                    let isSilent = await client.ignoresProbe(endpoint, inSmallPackets: true, within: time)
                    result = isSilent ? .silent : .onlySmall
                }
                state.withLock { [now, result] in $0.selector.noteProbe(of: peer, result, now: now) }
            }
        }
    }
}
