/// Decides when a hook has waited long enough for the pods of a DaemonSet. A value: time is an argument.
struct NodeWait {
    enum Goal { case pulled, left }

    enum Excuse: String, CaseIterable {
        case notReady = "not ready"
        case unschedulable = "no room for the pod"
        case rejected = "the kubelet rejects the pod, as under disk pressure"
        case stalled = "the image has not arrived"
    }

    enum Progress: Equatable {
        case done, waiting
        case skipped(Excuse)
    }

    enum Verdict: Equatable {
        case waiting(Set<String>)
        case over(skipped: [String: Excuse])
    }

    /// How long the last few nodes may take for the image. The kubelet tries three times meanwhile.
    static let timeout: Duration = .seconds(60)

    let goal: Goal
    /// Since when only a few nodes are missing.
    private var nearlyOver: Duration?

    init(for goal: Goal) { self.goal = goal }

    func progress(of pod: Pod) -> Progress {
        if pod.isUnschedulable { return .skipped(.unschedulable) }
        switch goal {
        case .pulled:
            if pod.containers.contains(where: { $0.imageID?.isEmpty == false }) { return .done }
            return pod.status?.phase == "Failed" ? .skipped(.rejected) : .waiting
        case .left:
            if pod.isMirrorOnly { return .done }
            return pod.isLeaving && pod.containers.contains { $0.name == "gate" && $0.ready == true } ? .done : .waiting
        }
    }

    /// `desired` also counts the nodes that are between an old pod and its successor.
    mutating func verdict(on nodes: [String: Progress], unready: Set<String>, desired: Int, now: Duration) -> Verdict {
        var (waiting, skipped) = (Set<String>(), [String: Excuse]())
        for (node, progress) in nodes {
            switch unready.contains(node) ? .skipped(.notReady) : progress {
            case .done: break
            case .waiting: waiting.insert(node)
            case .skipped(let excuse): skipped[node] = excuse
            }
        }
        let missing = max(desired, nodes.count) - nodes.count + waiting.count
        if missing == 0 { return .over(skipped: skipped) }
        // A node that has not completed its images would lose data. If many lack the image, the nodes are not the cause.
        guard goal == .pulled, missing <= max(1, desired / 10), nodes.values.contains(.done) else {
            return .waiting(waiting)
        }
        let since = nearlyOver ?? now
        nearlyOver = since
        guard now - since >= Self.timeout else { return .waiting(waiting) }
        for node in waiting { skipped[node] = .stalled }
        return .over(skipped: skipped)
    }
}
