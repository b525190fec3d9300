import HTTPTransfer
import Kubernetes
import Settings

/// `chart-hook`: the jobs of the chart's hooks. DAEMONSET lists DaemonSets in NAMESPACE; the selector of the first
/// matches the pods of all. Neither job waits for nodes that are not ready. Helm's `--timeout` bounds both.
///
/// - `pulled`, before an upgrade or rollback: checks CONFIGURATION, and waits until the pods have pulled their image.
/// - `leave`, before an uninstall: has each node complete its images and return to overlayfs.
struct ChartHook: Sendable {
    private static let maxAttempts: Int = 10
    private static let maxNames: Int = 20
    /// All nodes get pods that only undo the installation. Their container `gate` becomes ready when that is done.
    private static let leavingPatch: String = """
        {"spec": {
          "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": "100%", "maxSurge": 0}},
          "template": {"metadata": {"annotations": {"\(Pod.leavingAnnotation)": "true"}}, "spec": {
            "initContainers": [{"name": "install", "env": [{"name": "LEAVING", "value": "true"}]}],
            "containers": [{"name": "gate", "env": [{"name": "LEAVING", "value": "true"}],
              "readinessProbe": {"exec": {"command": ["test", "-e", "/tmp/left"]}, "periodSeconds": 2}}]}}}}
        """

    private let pod: PodEnvironment
    private let namespace: String
    private let names: [String]
    private let client: KubernetesClient
    private let say: @Sendable (String) -> Void

    private var podsPath: String { "/api/v1/namespaces/\(namespace)/pods" }
    private var daemonSetsPath: String { "/apis/apps/v1/namespaces/\(namespace)/daemonsets" }

    init(_ pod: PodEnvironment, say: @escaping @Sendable (String) -> Void) throws {
        (self.pod, self.say) = (pod, say)
        namespace = KubernetesClient.escaped(try pod.required("NAMESPACE"))
        names = pod.words("DAEMONSET").map(KubernetesClient.escaped)
        guard !names.isEmpty else { throw ProgramError("DAEMONSET is not set", exitStatus: 2) }
        client = try pod.client()
    }

    func run(_ arguments: [String]) async throws {
        switch arguments {
        case ["pulled"]:
            try checkConfiguration()
            try await wait(to: "pull the image") { $0.containers.contains { $0.imageID?.isEmpty == false } }
        case ["leave"]: try await leave()
        default: throw ProgramError("usage: chart-hook pulled|leave", exitStatus: 2)
        }
        say("done")
    }

    /// The chart's schema cannot check everything that chunkd does.
    private func checkConfiguration() throws {
        try pod.write(try pod.required("CONFIGURATION") + "\n", to: "/tmp/config.yaml")
        do { _ = try SettingsLoader(arguments: ["--config", pod.root + "/tmp/config.yaml"]).load() } catch {
            throw ProgramError("\(error)", exitStatus: 2)
        }
    }

    private func leave() async throws {
        let owner = try await daemonSet(names[0]).metadata.annotations?["meta.helm.sh/release-name"]
        guard owner != nil || pod["ONLY_HELM_RELEASE"] != "true" else {
            return say(
                "Helm did not install the DaemonSet \(names[0]), so this is no uninstall: "
                    + "render the chart with hooks.enabled=false")
        }
        for name in names {
            let request = KubernetesClient.Request(
                .patch, "\(daemonSetsPath)/\(name)", body: Array(Self.leavingPatch.utf8),
                contentType: "application/strategic-merge-patch+json")
            _ = try await retrying { try await client.send(request) }
        }
        try await wait(to: "complete their images (kubectl logs POD -c gate)") { pod in
            pod.isLeaving && pod.containers.contains { $0.name == "gate" && $0.ready == true }
        }
        // Helm leaves the pods of tests and of failed hooks, whose containers would keep chunkd on their nodes.
        let first = names[0]
        for path in [
            "\(podsPath)/\(first)-test", "\(daemonSetsPath)/\(first)-pull",
            "\(daemonSetsPath)/\(first)-pull-control-plane",
            "/apis/batch/v1/namespaces/\(namespace)/jobs/\(first)-pulled",
        ] {
            do { try await client.send(.init(.delete, path + "?propagationPolicy=Background")) } catch {
                if error.status != 404 { say(error.message) }
            }
        }
        try await warnAboutTaints()
    }

    private func warnAboutTaints() async throws {
        let keys = pod.words("STARTUP_TAINTS")
        guard !keys.isEmpty else { return }
        say(
            "remove the startup taint \(keys.joined(separator: ", ")) from your node pools, if they have it: "
                + "nothing removes it from new nodes any more")
        let tainted = try await nodes { $0.taintKeys.contains(where: keys.contains) }
        guard !tainted.isEmpty else { return }
        say("these nodes still have it; run kubectl taint node NAME KEY-: \(Self.abridged(tainted))")
    }

    /// Waits until the DaemonSets have a pod that `isDone` on each of their ready nodes.
    private func wait(to goal: String, until isDone: (Pod) -> Bool) async throws {
        var reported: Set<String>?
        while true {
            var sets: [DaemonSet] = []
            for name in names { sets.append(try await daemonSet(name)) }
            var done: [String: Bool] = [:]
            try await retrying {
                done = [:]
                try await client.list(Pod.self, at: podsPath, selector: sets[0].selector) { pod in
                    guard let node = pod.node else { return }
                    done[node] = done[node] != false && (isDone(pod) || pod.isUnschedulable)
                }
            }
            let unready = try await nodes { $0.readiness != "True" }
            let waiting = Set(done.filter { !$0.value }.keys).subtracting(unready)
            // Between an old pod and its successor a node has none.
            let desired = sets.reduce(0) { $0 &+ ($1.status?.desiredNumberScheduled ?? 0) }
            if waiting.isEmpty, sets.allSatisfy(\.isObserved), done.count >= desired {
                if !unready.isEmpty { say("skipped, not ready: \(Self.abridged(unready))") }
                return
            }
            if waiting != reported { say("waiting for \(waiting.count) nodes to \(goal): \(Self.abridged(waiting))") }
            reported = waiting
            // Listing is expensive in a large cluster.
            try await Task.sleep(for: .seconds(1 + done.count / 100))
        }
    }

    private func daemonSet(_ name: String) async throws -> DaemonSet {
        try await retrying { try await client.fetch(DaemonSet.self, .init(.get, "\(daemonSetsPath)/\(name)")) }
    }

    private func nodes(where isWanted: (Node) -> Bool) async throws -> Set<String> {
        try await retrying {
            var found: Set<String> = []
            try await client.list(Node.self, at: Node.path) { if isWanted($0) { found.insert($0.metadata.name) } }
            return found
        }
    }

    /// Retries for three minutes. The status 410 means that a paged list has expired.
    private func retrying<Value>(_ body: () async throws -> Value) async throws -> Value {
        for attempt in 0..<Self.maxAttempts {
            do { return try await body() } catch let error as KubernetesError {
                guard error.isTransient || error.status == 410 else { throw error }
                say("retrying: \(error)")
            }
            try await Task.sleep(for: .seconds(min(30, 1 << attempt)))
        }
        return try await body()
    }

    private static func abridged(_ names: Set<String>) -> String {
        names.sorted().prefix(maxNames).joined(separator: " ")
    }
}
