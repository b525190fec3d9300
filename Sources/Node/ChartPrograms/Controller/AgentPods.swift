/// The agents' pods, by node. A value: time is an argument.
struct AgentPods {
    /// What is kept of a pod: about 200 bytes.
    struct Agent {
        let name: String
        let uid: String
        let node: String
        /// Nil before the pod has one, and while it is being deleted.
        let address: String?
        let progress: String
        /// Why the installer has refused the node.
        let refusal: String?
        /// Nil unless the pod is ready.
        let readySince: Duration?
    }

    /// When the last new pod was seen.
    private(set) var lastArrival: Duration = .zero
    private var byName: [String: Agent] = [:]
    private var byNode: [String: Set<String>] = [:]

    mutating func note(_ pod: Pod, now: Duration) {
        let name = pod.metadata.name
        let old = byName[name]
        forget(name)
        guard let node = pod.node, !pod.isLeaving else { return }
        let isDeleted = pod.metadata.deletionTimestamp != nil
        byName[name] = Agent(
            name: name, uid: pod.metadata.uid ?? "", node: node, address: isDeleted ? nil : pod.status?.podIP,
            progress: pod.progress,
            refusal: isDeleted ? nil : pod.refusal,
            readySince: pod.isReady && !isDeleted ? old?.readySince ?? now : nil)
        byNode[node, default: []].insert(name)
        if old == nil { lastArrival = now }
    }

    mutating func forget(_ name: String) {
        guard let node = byName.removeValue(forKey: name)?.node else { return }
        byNode[node]?.remove(name)
        if byNode[node]?.isEmpty == true { byNode[node] = nil }
    }

    mutating func keep(only names: Set<String>) {
        for name in byName.keys where !names.contains(name) { forget(name) }
    }

    /// Of an old pod and its successor, the one that can be asked.
    func agent(on node: String) -> Agent? {
        let agents = (byNode[node] ?? []).sorted().compactMap { byName[$0] }
        return agents.first { $0.address != nil } ?? agents.first
    }

    func contains(uid: Substring) -> Bool { !uid.isEmpty && byName.values.contains { $0.uid == uid } }

    func node(ofPod name: String) -> String? { byName[name]?.node }
}
