import FoundationEssentials

/// The fields of Kubernetes objects that the chart's programs read. A field that is absent decodes as nil.
struct Metadata: Decodable, Sendable {
    struct Owner: Decodable, Sendable { let manager: String? }

    let name: String
    let uid: String?
    let generation: Int?
    let creationTimestamp: String?
    let deletionTimestamp: String?
    let labels: [String: String]?
    let annotations: [String: String]?
    let managedFields: [Owner]?

    /// Seconds since 1970. The API server writes RFC 3339 in UTC, without a fraction.
    var created: Double? {
        creationTimestamp.flatMap { try? Date($0, strategy: .iso8601) }?.timeIntervalSince1970
    }
}

struct Condition: Decodable, Sendable {
    let type: String
    let status: String
    let reason: String?
}

struct KubernetesNode: Decodable, Sendable {
    struct Taint: Decodable, Sendable { let key: String }
    struct Spec: Decodable, Sendable { let taints: [Taint]? }
    struct Status: Decodable, Sendable { let conditions: [Condition]? }

    /// Apart from `KubernetesNode`, since this list is most of its size.
    struct Images: Decodable, Sendable {
        struct Image: Decodable, Sendable { let names: [String]? }
        struct Info: Decodable, Sendable { let containerRuntimeVersion: String? }
        struct Status: Decodable, Sendable { let images: [Image]?, nodeInfo: Info? }

        let status: Status?

        /// Such as `containerd://2.1.4`; empty if unknown.
        var runtime: String { status?.nodeInfo?.containerRuntimeVersion ?? "" }

        /// A line `REPOSITORY DIGEST` for each name that has a digest.
        var list: String {
            let names: [String] = (status?.images ?? []).flatMap { $0.names ?? [] }
            return names.map { $0.split(separator: "@") }.filter { $0.count == 2 }.map { "\($0[0]) \($0[1])\n" }
                .joined()
        }
    }

    static let path: String = "/api/v1/nodes"

    let metadata: Metadata
    let spec: Spec?
    let status: Status?

    /// In the order of `spec.taints`.
    var taintKeys: [String] { spec?.taints?.map(\.key) ?? [] }
    /// `True`, `False` or `Unknown`.
    var readiness: String { status?.conditions?.first { $0.type == "Ready" }?.status ?? "Unknown" }
}

struct Pod: Decodable, Sendable {
    struct Spec: Decodable, Sendable {
        let nodeName: String?
        let affinity: Affinity?
    }

    struct Affinity: Decodable, Sendable {
        struct Field: Decodable, Sendable { let values: [String]? }
        struct Term: Decodable, Sendable { let matchFields: [Field]? }
        struct Selector: Decodable, Sendable { let nodeSelectorTerms: [Term]? }
        struct OfNodes: Decodable, Sendable { let requiredDuringSchedulingIgnoredDuringExecution: Selector? }

        let nodeAffinity: OfNodes?
    }

    struct Container: Decodable, Sendable {
        struct Detail: Decodable, Sendable { let reason: String?, message: String?, exitCode: Int? }
        struct State: Decodable, Sendable { let waiting: Detail?, terminated: Detail? }

        let name: String
        let ready: Bool?
        let imageID: String?
        let state: State?
        let lastState: State?
    }

    struct Status: Decodable, Sendable {
        let phase: String?
        let message: String?
        let podIP: String?
        let conditions: [Condition]?
        let initContainerStatuses: [Container]?
        let containerStatuses: [Container]?
    }

    /// The uninstaller's mark on the agents' pods.
    static let leavingAnnotation: String = "chunkd.dev/leaving"
    /// The chart's mark on those that install nothing.
    static let mirrorOnlyAnnotation: String = "chunkd.dev/mirror-only"

    let metadata: Metadata
    let spec: Spec?
    let status: Status?

    /// A DaemonSet's pod that is not scheduled yet names its node in its affinity.
    var node: String? {
        let terms = spec?.affinity?.nodeAffinity?.requiredDuringSchedulingIgnoredDuringExecution?.nodeSelectorTerms
        return spec?.nodeName ?? terms?.first?.matchFields?.first?.values?.first
    }

    var containers: [Container] { status?.containerStatuses ?? [] }
    var isReady: Bool { status?.conditions?.contains { $0.type == "Ready" && $0.status == "True" } ?? false }
    var isUnschedulable: Bool { status?.conditions?.contains { $0.reason == "Unschedulable" } ?? false }
    var isMirrorOnly: Bool { metadata.annotations?[Self.mirrorOnlyAnnotation] == "true" }
    var isLeaving: Bool { metadata.annotations?[Self.leavingAnnotation] == "true" }

    /// Starts the installer's termination message on a node that another attempt would not set up either.
    static let refusalPrefix: String = "refused: "

    /// Why the installer has refused the node in its latest run: its termination message.
    var refusal: String? {
        guard let installer = status?.initContainerStatuses?.first(where: { $0.name == "install" }),
            let end = installer.state?.terminated ?? installer.lastState?.terminated, end.exitCode == 1,
            let message = end.message, message.hasPrefix(Self.refusalPrefix)
        else { return nil }
        return String(printable: message.utf8.dropFirst(Self.refusalPrefix.utf8.count).prefix(512))
    }

    /// How far the pod has started, for people.
    var progress: String {
        if isUnschedulable { return "is unschedulable" }
        for container in (status?.initContainerStatuses ?? []) + containers where container.ready != true {
            return "waits for its container \(container.name) (\(container.state?.waiting?.reason ?? "running"))"
        }
        return isReady ? "is ready" : "has not started"
    }
}

struct DaemonSet: Decodable, Sendable {
    struct Selector: Decodable, Sendable { let matchLabels: [String: String] }
    struct Template: Decodable, Sendable {
        struct Metadata: Decodable, Sendable { let annotations: [String: String]? }
        struct Variable: Decodable, Sendable { let name: String, value: String? }
        struct Container: Decodable, Sendable { let env: [Variable]? }
        struct Spec: Decodable, Sendable { let initContainers: [Container]? }

        let metadata: Metadata?
        let spec: Spec?
    }

    /// A number of nodes, or a percentage of them.
    struct Share: Decodable, Sendable {
        private let text: String

        init(from decoder: any Decoder) throws {
            text = try (try? Int32(from: decoder))?.description ?? String(from: decoder)
        }

        /// Rounded up, as the DaemonSet controller does.
        func count(of nodes: Int) -> Int? {
            guard text.hasSuffix("%") else { return Int(text) }
            return UInt8(text.dropLast()).map { (Int($0) &* nodes &+ 99) / 100 }
        }
    }

    struct Strategy: Decodable, Sendable {
        struct Rolling: Decodable, Sendable { let maxUnavailable: Share? }

        let type: String?
        let rollingUpdate: Rolling?
    }

    struct Spec: Decodable, Sendable {
        let selector: Selector
        let updateStrategy: Strategy?
        let template: Template?
    }

    struct Status: Decodable, Sendable {
        let observedGeneration: Int?
        let desiredNumberScheduled: Int?
    }

    let metadata: Metadata
    let spec: Spec
    let status: Status?

    var selector: String { spec.selector.matchLabels.map { "\($0)=\($1)" }.sorted().joined(separator: ",") }
    var isMirrorOnly: Bool { spec.template?.metadata?.annotations?[Pod.mirrorOnlyAnnotation] == "true" }
    /// Whether its agents have the pods' pull credentials and the node's registry settings.
    var hasRegistryAccess: Bool {
        (spec.template?.spec?.initContainers ?? []).flatMap { $0.env ?? [] }
            .contains { $0.name == "CONTAINERD_REGISTRY_ACCESS" && $0.value == "true" }
    }
    /// Whether its status describes its current spec.
    var isObserved: Bool { (status?.observedGeneration ?? 0) >= (metadata.generation ?? 0) }
}
