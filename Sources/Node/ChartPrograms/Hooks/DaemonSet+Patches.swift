/// What the hooks change in the agents' DaemonSet. All but `disowningPatch` are strategic merge patches.
extension DaemonSet {
    static let fieldManager: String = "chunkd"
    /// How many nodes were sick before the latest upgrade or rollback.
    private static let sickAnnotation: String = "chunkd.dev/sick-nodes"

    /// All nodes get pods that only undo the installation. Their container `gate` becomes ready when that is done.
    static let leavingPatch: String = leaving(
        strategy: #"{"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": "100%", "maxSurge": 0}}"#,
        keepsInstallation: false)

    /// The same, only for the nodes whose pods are deleted.
    static func movingPatch(keepsInstallation: Bool) -> String {
        leaving(strategy: #"{"type": "OnDelete"}"#, keepsInstallation: keepsInstallation)
    }

    private static func leaving(strategy: String, keepsInstallation: Bool) -> String {
        let variables =
            #"[{"name": "LEAVING", "value": "true"}, {"name": "KEEPS_INSTALLATION", "value": "\#(keepsInstallation)"}]"#
        return """
            {"spec": {
              "updateStrategy": \(strategy),
              "template": {"metadata": {"annotations": {"\(Pod.leavingAnnotation)": "true"}}, "spec": {
                "initContainers": [{"name": "install", "env": \(variables)}],
                "containers": [{"name": "gate", "env": \(variables),
                  "readinessProbe": {"exec": {"command": ["test", "-e", "/tmp/left"]}, "periodSeconds": 2}}]}}}}
            """
    }

    /// Removes what `leavingPatch` added, which Helm would keep. Helm restores the strategy.
    var stayingPatch: String? {
        guard spec.template?.metadata?.annotations?[Pod.leavingAnnotation] != nil else { return nil }
        let variables =
            #"[{"name": "LEAVING", "$patch": "delete"}, {"name": "KEEPS_INSTALLATION", "$patch": "delete"}]"#
        return """
            {"spec": {"template": {"metadata": {"annotations": {"\(Pod.leavingAnnotation)": null}}, "spec": {
              "initContainers": [{"name": "install", "env": \(variables)}],
              "containers": [{"name": "gate", "env": \(variables), "readinessProbe": null}]}}}}
            """
    }

    private var sickNodes: Int { metadata.annotations?[Self.sickAnnotation].flatMap { Int($0) } ?? 0 }

    /// Whether a pod's state shows that its node is sick. When an uninstall begins or is taken back, all agents restart
    /// at once.
    func showsSickness(_ pod: Pod) -> Bool {
        let replacesAll = spec.updateStrategy?.rollingUpdate?.maxUnavailable?.count(of: 10_000) == 10_000
        return !replacesAll && !pod.isReady && !pod.isLeaving
    }

    func patch(noting count: Int) -> String? {
        guard count != sickNodes else { return nil }
        let value = count == 0 ? "null" : "\"\(count)\""
        return #"{"metadata": {"annotations": {"\#(Self.sickAnnotation)": \#(value)}}}"#
    }

    /// Kubernetes counts sick nodes against `maxUnavailable`, and replaces no other pod once they use it up. This leaves
    /// room for one, so a release that breaks its first node still stops there. Nil if most nodes are sick.
    var unblockingPatch: String? {
        let nodes = status?.desiredNumberScheduled ?? 0
        guard let strategy = spec.updateStrategy, strategy.type == "RollingUpdate",
            let allowed = strategy.rollingUpdate?.maxUnavailable?.count(of: nodes),
            allowed > 0, sickNodes >= allowed, sickNodes <= nodes / 2
        else { return nil }
        return #"{"spec": {"updateStrategy": {"rollingUpdate": {"maxUnavailable": \#(sickNodes + 1)}}}}"#
    }

    /// A JSON patch after which the hooks own no field, so that server-side apply changes them without a conflict.
    var disowningPatch: String? {
        let operations = (metadata.managedFields ?? []).enumerated().reversed().compactMap { index, entry -> String? in
            guard let manager = entry.manager, manager == Self.fieldManager else { return nil }
            let path = "/metadata/managedFields/\(index)"
            return #"{"op":"test","path":"\#(path)/manager","value":"\#(manager)"},{"op":"remove","path":"\#(path)"}"#
        }
        return operations.isEmpty ? nil : "[\(operations.joined(separator: ","))]"
    }
}
