/// One look at the agents, before an upgrade after which some nodes could not complete their images. These nodes first
/// do what precedes an uninstall.
struct PoolMove {
    enum Change {
        /// The new pods can neither serve lazy reads nor change containerd.
        case toMirrorOnly
        /// The new pods lack the pull credentials and the node's registry settings.
        case endOfRegistryAccess

        func affects(_ set: DaemonSet) -> Bool { self == .toMirrorOnly ? !set.isMirrorOnly : set.hasRegistryAccess }
    }

    /// The pods to delete, so that they return as leaving ones.
    private(set) var outdated: [String] = []
    /// The nodes that have not left yet.
    private(set) var waiting: Set<String> = []
    private var seen: Set<String> = []
    private let nodes: Set<String>
    private let change: Change

    /// - Parameter nodes: the ready nodes that will change.
    init(nodes: Set<String>, _ change: Change = .toMirrorOnly) { (self.nodes, self.change) = (nodes, change) }

    mutating func note(_ pod: Pod) {
        guard let node = pod.node, !pod.isMirrorOnly else { return }
        seen.insert(node)
        guard nodes.contains(node), NodeWait(for: .left).progress(of: pod) == .waiting else { return }
        let isOutdated = !pod.isLeaving && pod.metadata.deletionTimestamp == nil
        // A broken agent completes nothing, and must not block the upgrade or rollback that backs out of it.
        if change == .endOfRegistryAccess, isOutdated, !pod.isReady { return }
        waiting.insert(node)
        if isOutdated { outdated.append(pod.metadata.name) }
    }

    /// `desired` also counts the nodes that are between an old pod and its successor.
    func isOver(desired: Int) -> Bool { waiting.isEmpty && seen.count >= desired }
}
