import Glibc
import HTTPTransfer
import Kubernetes
import LinuxSystem

/// `node-labels`: copies the zone and the labels of NODE to files for the agent, which has no API token. LABEL names
/// the zone's label. It asks the API server only while the zone is unknown, or the preheat list selects nodes.
///
/// On a mirror-only node, it also lists the images from before this pod in the file CONTAINERD_IMAGES, and
/// tells the container `later-hosts` the version of the runtime. If HOLDER_LABEL and HOLDER_VALUES describe a pool of
/// holders, it checks every ten minutes whether the node is in that pool too.
///
/// The images come from the Node's status. The only complete sources, containerd's socket and database, would also
/// reveal every container's secrets.
struct LabelReader: Sendable {
    private static let listFile: String = "/etc/chunkd/preheat/images.yaml"
    private static let labelsFile: String = "/run/labels/labels"
    private static let runtimeFile: String = "/run/labels/runtime"

    private let pod: PodEnvironment
    private let node: String
    private let client: KubernetesClient
    private let say: @Sendable (String) -> Void

    init(_ pod: PodEnvironment, say: @escaping @Sendable (String) -> Void) throws {
        (self.pod, self.say) = (pod, say)
        node = try pod.required("NODE")
        client = try pod.client()
    }

    /// The time until the next request. A new node's network and zone label usually come within seconds, so the pause
    /// grows with the age of this process. Nodes that never get a zone then cost 5,000 / 600 s = 8 requests a second.
    static func pause(age: Duration, hasFailed: Bool, lacksZone: Bool, selectsNodes: Bool) -> Duration {
        let longest: Duration = hasFailed ? .seconds(15) : selectsNodes ? .seconds(60) : .seconds(600)
        return hasFailed || lacksZone ? min(max(age / 8, .seconds(1)), longest) : longest
    }

    /// Runs until the task is cancelled.
    func follow() async throws {
        let listing = Task { try await listImages() }
        defer { listing.cancel() }
        let start = ContinuousClock.now
        var (due, list, lacksZone) = (start, "", pod["LABEL"] != nil)
        var problem: String?
        while true {
            if let current = pod.text(of: Self.listFile), current != list { (list, due) = (current, .now) }
            let selectsNodes = list.contains("nodeSelector:") || list.contains("zones:")
            // Labels that are no longer updated must not decide about a later entry.
            if !selectsNodes { unlink(pod.root + Self.labelsFile) }
            if lacksZone || selectsNodes || pod["HOLDER_LABEL"] != nil, due <= .now {
                do {
                    let labels = try await labels()
                    let text = labels.map { "\($0)=\($1)\n" }.sorted().joined()
                    if selectsNodes { try pod.write(text, to: Self.labelsFile) }
                    if lacksZone { lacksZone = try !writeZone(in: labels) }
                    try noteHolderLabel(in: labels)
                    problem = nil
                } catch {
                    if problem != "\(error)" { say("cannot read the node \(node); retrying: \(error)") }
                    problem = "\(error)"
                }
                let now = ContinuousClock.now
                due =
                    now
                    + Self.pause(
                        age: now - start, hasFailed: problem != nil, lacksZone: lacksZone, selectsNodes: selectsNodes)
            }
            try await Task.sleep(for: .seconds(lacksZone ? 1 : 3))
        }
    }

    /// Twice, since the kubelet reports a pull up to 40 s late. The mirror sees later pulls itself.
    private func listImages() async throws {
        guard let path = pod["CONTAINERD_IMAGES"] else { return }
        var backoff = Backoff(first: .seconds(1), limit: .seconds(600))
        var remaining: Int = 2
        while remaining > 0 {
            var pause: Duration = .seconds(60)
            do {
                let images = try await client.fetch(KubernetesNode.Images.self, nodeRequest)
                try pod.write(String(images.runtime.prefix(256)), to: Self.runtimeFile)
                try pod.write(images.list, to: path)
                remaining -= 1
            } catch {
                say("cannot list the images of \(node); retrying: \(error)")
                pause = backoff.next()
            }
            try await Task.sleep(for: pause)
        }
    }

    /// resourceVersion=0 spares etcd.
    private var nodeRequest: KubernetesClient.Request {
        KubernetesClient.Request(.get, "\(KubernetesNode.path)/\(KubernetesClient.escaped(node))?resourceVersion=0")
    }

    private func labels() async throws(KubernetesError) -> [String: String] {
        var request: KubernetesClient.Request = nodeRequest
        request.accept = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1"
        return try await client.fetch(KubernetesNode.self, request).metadata.labels ?? [:]
    }

    private func noteHolderLabel(in labels: [String: String]) throws {
        guard let key = pod["HOLDER_LABEL"] else { return }
        // A label's value may be empty.
        let values: [Substring] = (pod["HOLDER_VALUES"] ?? "").split(separator: ",", omittingEmptySubsequences: false)
        let label: String? = labels[key].flatMap { values.contains($0[...]) ? "\(key)=\($0)" : nil }
        guard label != pod.unusedHolderLabel else { return }
        try pod.write(label ?? "", to: PodEnvironment.holderLabelFile)
        if let label { say("\(node) is mirror-only, so it retains nothing although retain.nodes selects \(label)") }
    }

    private func writeZone(in labels: [String: String]) throws -> Bool {
        guard let label = pod["LABEL"], let zone = labels[label], !zone.isEmpty else { return false }
        try pod.write(zone + "\n", to: PodEnvironment.zoneFile)
        say("\(node) is in zone \"\(zone)\"")
        return true
    }
}
