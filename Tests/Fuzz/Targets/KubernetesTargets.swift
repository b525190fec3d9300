import OCISpec

@testable import ChartPrograms
@testable import Kubernetes

let kubernetesFuzzTargets: [FuzzTarget] = [
    FuzzTarget(name: "kubernetes-watch", run: fuzzWatch), FuzzTarget(name: "controller-text", run: fuzzControllerText),
]

/// The same events serve as those of nodes and of pods. Whatever they say, only startup taints are removed.
@Sendable private func fuzzWatch(_ bytes: [UInt8]) {
    var cluster = ClusterNodes(StartupTaints(keys: ["startup"], limit: .seconds(180)))
    var (nodes, pods) = (WatchDecoder<KubernetesNode>(version: ""), WatchDecoder<Pod>(version: ""))
    var latest: [String: KubernetesNode] = [:]
    for case .changed(let node) in nodes.decode(bytes) {
        cluster.note(node, age: .seconds(node.metadata.created ?? 0), now: .zero)
        latest[node.metadata.name] = node
    }
    for case .changed(let pod) in pods.decode(bytes) {
        cluster.pods.note(pod, now: .zero)
        cluster.missing.note(pod)
        _ = TestPod.outcome(of: pod)
    }
    var events = WatchDecoder<KubeletEvent>(version: "")
    for case .changed(let event) in events.decode(bytes) {
        guard let pull = KubeletPull(event) else { continue }
        require(pull.pod.namespace == event.metadata?.namespace, "an Event for another namespace")
        require(
            PullQuery(pull, secondsAgo: 10, podUID: "uid").text.utf8.count <= PullQuery.maxBytes, "too long a query")
    }
    require(cluster.missing.text { _ in false }.utf8.count <= MissingAgents.maxResponseBytes, "too long for an agent")
    let actions = cluster.taints.actions(pods: cluster.pods, arePodsCurrent: true, now: .seconds(180))
    require(actions.count == min(cluster.taints.count, StartupTaints.maxPatches), "a taint outlasts the limit")
    for case .remove(let removal) in actions {
        let keys = latest[removal.node]?.taintKeys ?? []
        require(removal.taints.map(\.index) == keys.indices.filter { keys[$0] == "startup" }, "the wrong taints go")
    }
}

/// What the controller, the agents and their installers send each other.
@Sendable private func fuzzControllerText(_ bytes: [UInt8]) {
    let names = ControllerProtocol.names(in: String(decoding: bytes, as: UTF8.self))
    require(names.count <= ControllerProtocol.maxNames, "too many names")
    let whole = String(decoding: bytes, as: UTF8.self)
    let reasons = MissingAgents.reasons(in: whole)
    require(reasons.count <= MissingAgents.maxNodes, "too many nodes")
    for reason in Array(reasons.values) + [InstallerStatus(whole).reason, AgentReport(metrics: whole).reason] {
        require(reason.utf8.count <= InstallerStatus.maxLineBytes, "too long a reason")
        require(reason.utf8.allSatisfy { (32...126).contains($0) }, "unsafe text for a terminal")
    }
    let pod = PodEnvironment(variables: [:])
    require(
        PullQuery.answer(whole[...], from: { fatalError("facts for a stranger") }(), pod: pod, unixSeconds: 0).status
            == 403, "a stranger is admitted")
    require((0...KubeletPull.maxSeconds).contains(KubeletPull.seconds(in: whole[...]) ?? 0), "too long a pull")
    if let summary = PullSummary(answer: bytes), let image = try? Reference("r.example/app") {
        require(summary.message(about: image).utf8.count <= 256, "too long a message")
        require(summary.message(about: nil).utf8.count <= 256, "too long a message about volumes")
        let warning = summary.fallbackAge.map { PullSummary.warning(about: image, fallbackAge: $0) }
        require(warning?.utf8.count ?? 0 <= 256, "too long a warning")
    }
    let text: String
    switch ControllerProtocol.answer(status: 503, body: bytes) {
    case .waiting(let reason), .refused(let reason): text = reason
    case .started, .unavailable: return require(false, "a refusal counts as another answer")
    }
    require(text.utf8.count <= 512 && text.utf8.allSatisfy { (32...126).contains($0) }, "unsafe text for an event")
}
