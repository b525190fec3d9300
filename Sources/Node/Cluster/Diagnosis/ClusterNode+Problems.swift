import ChunkCore
import ControlAPI
import Gossip
import LinuxSystem
import PeerNetwork
import Settings
import Synchronization

extension ClusterNode {
    /// What keeps this node itself from working with peers, failures first. Does no I/O, and looks at the other
    /// members only when none of them is alive.
    package func problems() -> [ClusterProblem] {
        let identity: IdentityDiagnosis = IdentityDiagnosis(
            own: own, store: store, denyFile: dependencies.settings.denyFile,
            issuerProblem: issuerProblem.withLock { $0 },
            missingIdentity: missingIdentity)
        let network: ClusterProblem? = advertised.withLock { $0.problem } ?? portProblem() ?? contactProblem()
        let name: ClusterProblem? = view.nameConflicts.withLock { $0.problem(now: view.now) }
        let clock: [ClusterProblem] = view.clockSteps.withLock { $0.problems(now: view.now) }
        let all: [ClusterProblem] = identity.problems() + NameConflicts.causes(name: name, network: network) + clock
        return all.filter { $0.status == .fail } + all.filter { $0.status != .fail }
    }

    func diagnosis(_ state: ClusterState) -> PeerDiagnosis {
        PeerDiagnosis(
            members: view.members(of: state).filter { $0.record.name != own }, selector: state.selector,
            contacts: view.contacts.withLock { $0 }, denied: store.current?.denied ?? [], now: view.now,
            unixSeconds: WallClock.seconds, ownHost: advertised.withLock { $0.current.host })
    }

    private func portProblem() -> ClusterProblem? {
        guard let reason: String = port.failure else { return nil }
        return ClusterProblem(
            reason: "port_unavailable", check: "peer address", status: .fail,
            found: "cannot listen for peers on \(dependencies.settings.listen): \(reason)",
            advice: "stop the program that uses the port, or correct cluster.listen and restart chunkd")
    }

    private func contactProblem() -> ClusterProblem? {
        if view.state.withLock({ $0.membership.hasLeft }) {
            return ClusterProblem(
                reason: "drained", check: "peers", status: .warn, found: "this node has left the cluster",
                advice: "restart chunkd to rejoin")
        }
        let contacts: ContactLog = view.contacts.withLock { $0 }
        // A seed answers a node that no member can call back.
        if view.isAlone, !contacts.isOneWay || !contacts.isAnswered(now: view.now) {
            return diagnosis(view.snapshot).isolation()
        }
        guard contacts.isOneWay else { return nil }
        let address: String = advertised.withLock { $0.current.text }
        return ClusterProblem(
            reason: "not_reachable", check: "peer address", status: .warn, address: address,
            found: "this node reaches its peers, but none of them reaches it at \(address)",
            advice: "allow that TCP port in this node's firewall, or set cluster.advertise to a reachable address; "
                + "on Kubernetes, check the kubelet's --node-ip, and without hostNetwork the network policies")
    }
}
