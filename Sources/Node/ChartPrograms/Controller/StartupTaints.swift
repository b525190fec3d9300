import LinuxSystem

/// Decides when a node loses its startup taints. A value: it does no I/O, and time is an argument.
///
/// Each action is answered with `probed` or `patched`. Replicas need no leader, since only one patch can succeed.
struct StartupTaints {
    enum Action: Equatable, Sendable {
        /// Ask the agent at this IP address whether the node has started.
        case probe(node: String, uid: String, address: String, podUID: String)
        case remove(TaintRemoval)
    }

    /// The outcome of a probe.
    enum Answer: Equatable, Sendable {
        case started
        case waiting(String)
        /// The installer has finished without setting up containerd.
        case refused(String)
        /// The port is closed or filtered, or the agent is of an earlier release.
        case unavailable(String)
    }

    private struct Entry {
        let uid: String
        let since: Duration
        let deadline: Duration
        var taints: [String] = []
        /// Whether Kubernetes or an autoscaler is still setting the node up, so that it may get an agent later.
        var isInitializing = false
        /// The last time that it had an agent's pod, or changed in a way that could bring it one.
        var lastChange: Duration
        var answer: Answer?
        var lastResponse: Duration = .zero
        var nextProbe: Duration = .zero
        var isProbing = false
        var nextPatch: Duration = .zero
        var isPatching = false
        var failures = 0
    }

    /// A node is asked ten times a second, and all nodes together 500 times.
    static let probeInterval: Duration = .milliseconds(100)
    static let probeSpacing: Duration = .milliseconds(2)
    static let maxProbes: Int = 128
    static let maxPatches: Int = 16
    /// For how long an agent that cannot be asked must have been ready.
    static let fallbackDelay: Duration = .seconds(15)
    /// For how long a node must have been without an agent's pod.
    static let schedulingDelay: Duration = .seconds(10)
    /// The DaemonSet controller is rate-limited. It has no backlog once it has created no pod for this long.
    static let backlogDelay: Duration = .seconds(2)
    /// A node that is overdue when it is first seen gets this long to answer.
    static let minimumWait: Duration = .seconds(3)
    private static let initializingTaints: Set<String> = [
        "node.cloudprovider.kubernetes.io/uninitialized", "karpenter.sh/unregistered",
    ]

    let keys: Set<String>
    let limit: Duration
    private var entries: [String: Entry] = [:]
    /// The UIDs of the nodes without startup taints.
    private var untainted: [String: String] = [:]
    private var probes = 0
    private var patches = 0

    init(keys: Set<String>, limit: Duration) { (self.keys, self.limit) = (keys, limit) }

    /// The number of tainted nodes.
    var count: Int { entries.count }

    // MARK: - Nodes

    /// `age` is the time since the Node was created. The limit runs from then, so a restart does not extend it.
    mutating func note(_ node: KubernetesNode, age: Duration, now: Duration) {
        let (name, uid, taints) = (node.metadata.name, node.metadata.uid ?? "", node.taintKeys)
        guard taints.contains(where: keys.contains) else {
            (entries[name], untainted[name]) = (nil, uid)
            return
        }
        let since = untainted.removeValue(forKey: name) == uid ? now : now - max(age, .zero)
        var entry = Entry(uid: uid, since: since, deadline: max(since + limit, now + Self.minimumWait), lastChange: now)
        if let known = entries[name], known.uid == uid { entry = known }
        let isInitializing = node.readiness == "False" || taints.contains(where: Self.initializingTaints.contains)
        if taints != entry.taints { entry.nextPatch = now }
        if taints != entry.taints || isInitializing != entry.isInitializing { entry.lastChange = now }
        (entry.taints, entry.isInitializing) = (taints, isInitializing)
        entries[name] = entry
    }

    mutating func forget(_ name: String) { (entries[name], untainted[name]) = (nil, nil) }

    mutating func keep(only names: Set<String>) {
        entries = entries.filter { names.contains($0.key) }
        untainted = untainted.filter { names.contains($0.key) }
    }

    // MARK: - Acting

    /// The actions that are due. Without `arePodsCurrent`, a missing pod proves nothing.
    mutating func actions(pods: AgentPods, arePodsCurrent: Bool, now: Duration) -> [Action] {
        var actions: [Action] = []
        // Nodes that have waited longest for a probe come first.
        for (name, old) in entries.sorted(by: { ($0.value.nextProbe, $0.key) < ($1.value.nextProbe, $1.key) }) {
            var entry = old
            defer { entries[name] = entry }
            let agent = pods.agent(on: name)
            if agent != nil || entry.isInitializing || !arePodsCurrent { entry.lastChange = now }
            if let (reason, explanation) = verdict(entry, agent, lastArrival: pods.lastArrival, now: now) {
                guard !entry.isPatching, now >= entry.nextPatch, patches < Self.maxPatches else { continue }
                (entry.isPatching, patches) = (true, patches + 1)
                let taints = entry.taints.enumerated().filter { keys.contains($0.element) }
                    .map { TaintRemoval.Taint(index: $0.offset, key: $0.element) }
                actions.append(
                    .remove(
                        TaintRemoval(
                            node: name, uid: entry.uid, taints: taints, reason: reason, waited: now - entry.since,
                            explanation: explanation)))
            } else if let address = agent?.address, !entry.isProbing, now >= entry.nextProbe, probes < Self.maxProbes {
                (entry.isProbing, probes) = (true, probes + 1)
                entry.nextProbe = now + max(Self.probeInterval, Self.probeSpacing * entries.count)
                actions.append(.probe(node: name, uid: entry.uid, address: address, podUID: agent?.uid ?? ""))
            }
        }
        return actions
    }

    private func verdict(
        _ entry: Entry, _ agent: AgentPods.Agent?, lastArrival: Duration, now: Duration
    ) -> (TaintRemoval.Reason, String)? {
        if entry.answer == .started { return (.ready, "chunkd is ready for this node's pods") }
        guard let agent else {
            if now - entry.lastChange >= Self.schedulingDelay, now - lastArrival >= Self.backlogDelay {
                return (.notScheduled, "no agent is scheduled on this node")
            }
            return now >= entry.deadline ? (.timedOut, "the time limit passed, and the node has no agent") : nil
        }
        let refusal: String? = if case .refused(let reason) = entry.answer { reason } else { agent.refusal }
        if let refusal { return (.refused, "the installer has refused this node: " + refusal) }
        if case .unavailable(let cause) = entry.answer, let ready = agent.readySince,
            now - max(ready, entry.lastResponse) >= Self.fallbackDelay
        {
            return (.podReady, "the pod \(agent.name) is ready, but its metrics port does not answer (\(cause))")
        }
        guard now >= entry.deadline else { return nil }
        if case .waiting(let reason) = entry.answer {
            return (.timedOut, "the time limit passed, and the agent in \(agent.name) is \(reason)")
        }
        return (.timedOut, "the time limit passed, and the pod \(agent.name) \(agent.progress)")
    }

    mutating func probed(_ node: String, uid: String, _ answer: Answer, now: Duration) {
        probes -= 1
        guard var entry = entries[node], entry.uid == uid else { return }
        (entry.isProbing, entry.answer) = (false, answer)
        if case .waiting = answer { entry.lastResponse = now }
        entries[node] = entry
    }

    /// Returns the number of failures in a row. The node is forgotten when the watch shows it without the taints.
    @discardableResult
    mutating func patched(_ removal: TaintRemoval, isRemoved: Bool, now: Duration) -> Int {
        patches -= 1
        guard var entry = entries[removal.node], entry.uid == removal.uid else { return 0 }
        (entry.isPatching, entry.failures) = (false, isRemoved ? 0 : entry.failures + 1)
        let backoff = Backoff(first: .milliseconds(100), limit: .milliseconds(6400))
        entry.nextPatch = now + (isRemoved ? .seconds(5) : backoff.delay(afterFailures: entry.failures))
        entries[removal.node] = entry
        return entry.failures
    }
}
