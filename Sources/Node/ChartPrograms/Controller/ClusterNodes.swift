import ChunkCore
import PKI

/// The controller's view of the cluster. A value: time is an argument.
struct ClusterNodes {
    var taints: StartupTaints
    var pods = AgentPods()
    var missing = MissingAgents()
    /// Whether the lists are loaded and being watched.
    var areNodesCurrent = false
    var arePodsCurrent = false
    /// The nodes that are not being removed, under the names that the issuer gives them.
    private var staying: Set<String> = []

    init(_ taints: StartupTaints) { self.taints = taints }

    var isCurrent: Bool { areNodesCurrent && arePodsCurrent }

    mutating func note(_ node: KubernetesNode, age: Duration, now: Duration) {
        taints.note(node, age: age, now: now)
        let member = IssuedNames.node(node.metadata.name).text
        // Cluster Autoscaler deletes the machine, and leaves its Node to the cloud's controller.
        if node.metadata.deletionTimestamp != nil || node.taintKeys.contains("ToBeDeletedByClusterAutoscaler") {
            staying.remove(member)
        } else {
            staying.insert(member)
        }
    }

    mutating func forget(node name: String) {
        taints.forget(name)
        staying.remove(IssuedNames.node(name).text)
    }

    mutating func keep(onlyNodes names: Set<String>) {
        taints.keep(only: names)
        staying.formIntersection(names.map { IssuedNames.node($0).text })
    }

    /// Whether a member's node is gone or being removed. With cert-manager, members have the names of their pods.
    func isAbsent(_ member: String) -> Bool {
        !staying.contains(pods.node(ofPod: member).map { IssuedNames.node($0).text } ?? member)
    }
}
