/// What the chart's values ask for, and the commands that `helm test` names when the nodes fall short of it.
struct TestedRelease: Sendable {
    /// What the nodes outside the mirror-only pool use chunkd for.
    enum Use: String, Sendable {
        /// chunkd is containerd's default snapshotter.
        case allImages = "all"
        /// Volumes, the Hub service, or the mirror with containerd on overlayfs.
        case some
        case nothing
    }

    /// An agent that has passed its checks.
    struct Agent: Equatable, Sendable {
        let pod: String
        let node: String
        let isMirrorOnly: Bool
        let report: AgentReport
    }

    let name: String
    let namespace: String
    let use: Use
    let hasPeers: Bool
    /// False if `mirror.registries` is a list.
    let mirrorsEveryRegistry: Bool
    /// Nil if the settings of mirror-only nodes must name the mirror.
    let hostsDirectory: String?

    init(_ pod: PodEnvironment) throws {
        (name, namespace) = (try pod.required("RELEASE"), try pod.required("NAMESPACE"))
        use = pod["USE"].flatMap(Use.init) ?? .nothing
        hasPeers = pod["PEERS"] == "true"
        mirrorsEveryRegistry = pod["EVERY_REGISTRY"] == "true"
        hostsDirectory = pod["HOSTS_DIR"]
    }

    /// Whether the agent's node should send the kubelet's pulls to chunkd.
    func servesPulls(isMirrorOnly: Bool) -> Bool { isMirrorOnly || use == .allImages }

    func upgrade(setting value: String) -> String {
        "helm upgrade \(name) CHART -n \(namespace) --reset-then-reuse-values --set \(value)"
    }

    func chunkctl(_ command: String, in pod: String) -> String {
        "kubectl -n \(namespace) exec \(pod) -- chunkctl \(command)"
    }
}
