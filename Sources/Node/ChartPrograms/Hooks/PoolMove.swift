/// One look at the agents, before an upgrade makes some nodes mirror-only. Their new pods can neither serve lazy reads
/// nor change containerd, so these nodes first do what precedes an uninstall.
struct PoolMove {
    /// The pods to delete, so that they return as leaving ones.
    private(set) var outdated: [String] = []
    /// The nodes that have not left yet.
    private(set) var waiting: Set<String> = []
    private var seen: Set<String> = []
    private let nodes: Set<String>

    /// - Parameter nodes: the ready nodes that will be mirror-only.
    init(nodes: Set<String>) { self.nodes = nodes }

    mutating func note(_ pod: Pod) {
        guard let node = pod.node, !pod.isMirrorOnly else { return }
        seen.insert(node)
        guard nodes.contains(node), NodeWait(for: .left).progress(of: pod) == .waiting else { return }
        waiting.insert(node)
        if !pod.isLeaving, pod.metadata.deletionTimestamp == nil { outdated.append(pod.metadata.name) }
    }

    /// `desired` also counts the nodes that are between an old pod and its successor.
    func isOver(desired: Int) -> Bool { waiting.isEmpty && seen.count >= desired }
}
