import ChunkCore
import Concurrency
import FoundationEssentials
import LinuxSystem
import HTTPTransfer
import Kubernetes
import Settings

/// `chart-hook`: the jobs of the chart's hooks. DAEMONSET lists DaemonSets in NAMESPACE; the selector of the first
/// matches the pods of all. Helm's `--timeout` bounds each job, and the last line of its log is its result.
///
/// - `pulled`, before an upgrade or rollback: checks CONFIGURATION and the installed release, and waits until the pods
///   have pulled their image.
///   The nodes that match MIRROR_NODES, a label selector, then leave if they are not mirror-only yet.
///   If REGISTRY_ACCESS is `false`, the nodes that still have that access complete their images.
///   Last, it counts the sick nodes of the DaemonSets in AGENTS, and takes back an interrupted uninstall.
/// - `unblock`, after either: lets the rollout go past those nodes, and has the kubelets deliver a changed TAG_FALLBACK.
/// - `leave`, before an uninstall: has each node complete its images and return to overlayfs.
struct ChartHook: Sendable {
    private static let maxAttempts: Int = 10
    private static let maxNames: Int = 20
    private static let patchesAtOnce = 16

    private let pod: PodEnvironment
    private let namespace: String
    private let names: [String]
    private let client: KubernetesClient
    private let say: @Sendable (String) -> Void

    private var podsPath: String { "/api/v1/namespaces/\(namespace)/pods" }
    private var jobsPath: String { "/apis/batch/v1/namespaces/\(namespace)/jobs" }
    private var daemonSetsPath: String { "/apis/apps/v1/namespaces/\(namespace)/daemonsets" }

    init(_ pod: PodEnvironment, say: @escaping @Sendable (String) -> Void) throws {
        (self.pod, self.say) = (pod, say)
        namespace = KubernetesClient.escaped(try pod.required("NAMESPACE"))
        names = pod.words("DAEMONSET").map(KubernetesClient.escaped)
        guard !names.isEmpty else { throw ProgramError("DAEMONSET is not set", exitStatus: 2) }
        client = try pod.client()
    }

    func run(_ arguments: [String]) async throws {
        let result =
            switch arguments {
            case ["pulled"]: try await prepare()
            case ["unblock"]: try await unblock()
            case ["leave"]: try await leave()
            default: throw ProgramError("usage: chart-hook pulled|unblock|leave", exitStatus: 2)
            }
        await deleteStuckTwin()
        say(result)
    }

    /// JOB needs only one pod to succeed, but then waits for the other to stop, which a sick node never reports.
    private func deleteStuckTwin() async {
        guard let job = pod["JOB"], let name = pod["POD"] else { return }
        for _ in 0..<Self.maxAttempts {
            var pending: [Metadata] = []
            _ = try? await client.list(Pod.self, at: podsPath, selector: "batch.kubernetes.io/job-name=\(job)") {
                if $0.status?.phase == "Pending" { pending.append($0.metadata) }
            }
            // A pod's status lags. Without this wait, two healthy pods could delete each other.
            if pending.contains(where: { $0.name == name }) {
                try? await Task.sleep(for: .seconds(1))
                continue
            }
            if !pending.isEmpty, pod["JOB_COMPLETION_INDEX"] == nil { await reduceToOnePod(job) }
            for twin in pending {
                await delete("\(podsPath)/\(KubernetesClient.escaped(twin.name))", options: "gracePeriodSeconds=0")
            }
            return
        }
    }

    /// Before Kubernetes 1.31, a Job has no success policy, and would wait for the replacement of a deleted pod too.
    private func reduceToOnePod(_ job: String) async {
        let request = KubernetesClient.Request(
            .patch, "\(jobsPath)/\(KubernetesClient.escaped(job))", body: Array(#"{"spec":{"parallelism":1}}"#.utf8),
            contentType: "application/merge-patch+json")
        do { _ = try await retrying { try await client.send(request) } } catch { say("\(error)") }
    }

    /// The chart's schema cannot check everything that chunkd does.
    private func checkConfiguration() throws {
        try pod.write(try pod.required("CONFIGURATION") + "\n", to: "/tmp/config.yaml")
        do { _ = try SettingsLoader(file: pod.root + "/tmp/config.yaml").load() } catch {
            throw ProgramError("\(error)", exitStatus: 2)
        }
    }

    /// Each node's installer refuses such an upgrade too, but only after the node has lost its agent's pod.
    private func checkRelease(of name: String) async throws {
        guard let set = try await existingDaemonSet(name), !set.isMirrorOnly,
            let version = set.metadata.labels?["app.kubernetes.io/version"],
            let refusal = ReleaseNumber(version)?.upgradeRefusal
        else { return }
        throw ProgramError("\(refusal). Nothing was replaced", exitStatus: 2)
    }

    private func prepare() async throws -> String {
        try checkConfiguration()
        let agents = pod.words("AGENTS").map(KubernetesClient.escaped)
        for name in agents { try await checkRelease(of: name) }
        // The uninstaller outlives an interrupted Helm, and would patch again if its pod were replaced.
        if let first = agents.first { await delete("\(jobsPath)/\(first)-leave") }
        let skipped = try await wait(for: .pulled, to: "pull the image").filter { $0.value != .unschedulable }
        if let selector = pod["MIRROR_NODES"] { try await move(selector, from: agents, .toMirrorOnly) }
        if pod["REGISTRY_ACCESS"] == "false" { try await move("", from: agents, .endOfRegistryAccess) }
        for name in agents {
            // Argo CD also runs this before the first installation.
            guard let set = try await existingDaemonSet(name) else { continue }
            var sick: Set<String> = []
            _ = try await retrying {
                try await client.list(Pod.self, at: podsPath, selector: set.selector) { pod in
                    guard let node = pod.node else { return }
                    if skipped[node] != nil || set.showsSickness(pod) { sick.insert(node) }
                }
            }
            if let change = set.patch(noting: sick.count) { try await patch(name, change) }
            if let change = set.stayingPatch {
                say("restoring the pod template of \(name)")
                try await patch(name, change)
            }
            try await disown(name)
        }
        return "the agents can be replaced: the settings are valid, and all nodes have the image"
            + Self.except(skipped)
    }

    private static func except(_ skipped: [String: NodeWait.Excuse]) -> String {
        skipped.isEmpty ? "" : ", except \(abridged(Set(skipped.keys)))"
    }

    /// Each round starts from what the API server has, since the Job's other pod does the same.
    private func move(_ selector: String, from agents: [String], _ change: PoolMove.Change) async throws {
        var reported: Set<String> = []
        while true {
            var sets: [DaemonSet] = []
            for name in agents {
                if let set = try await existingDaemonSet(name), change.affects(set) { sets.append(set) }
            }
            guard let first = sets.first else { return }
            let ready: Set<String> = try await nodes(matching: selector) { $0.readiness == "True" }
            let move: PoolMove = try await retrying {
                var move = PoolMove(nodes: ready, change)
                try await client.list(Pod.self, at: podsPath, selector: first.selector) { move.note($0) }
                return move
            }
            let desired: Int = sets.reduce(0) { $0 &+ ($1.status?.desiredNumberScheduled ?? 0) }
            if move.isOver(desired: desired) { return }
            if !move.waiting.isEmpty, move.waiting != reported {
                say(
                    "waiting for nodes to complete their images (kubectl logs POD -c gate): \(Self.abridged(move.waiting))"
                )
                reported = move.waiting
            }
            if sets.allSatisfy({ $0.stayingPatch != nil && $0.isObserved }) {
                for name in move.outdated { await delete("\(podsPath)/\(KubernetesClient.escaped(name))") }
            } else if !move.outdated.isEmpty {
                let moving = DaemonSet.movingPatch(keepsInstallation: change == .endOfRegistryAccess)
                for set in sets { try await patch(KubernetesClient.escaped(set.metadata.name), moving) }
            }
            try await Task.sleep(for: .seconds(1 + max(0, desired) / 100))
        }
    }

    private func unblock() async throws -> String {
        for name in names {
            guard let change = try await daemonSet(name).unblockingPatch else { continue }
            say("sick nodes use up maxUnavailable of \(name): raising it until the next upgrade")
            try await patch(name, change)
            try await disown(name)
        }
        if let value = pod["TAG_FALLBACK"], let first = names.first { await announce(tagFallback: value, to: first) }
        return "no sick node blocks the rollout"
    }

    /// The kubelet updates a pod's ConfigMaps as soon as the pod changes, and otherwise within about 90 s. So an error only
    /// delays the setting.
    private func announce(tagFallback value: String, to name: String) async {
        let key = "chunkd.dev/tag-fallback"
        do {
            var outdated: [String] = []
            try await client.list(Pod.self, at: podsPath, selector: try await daemonSet(name).selector) {
                if $0.metadata.annotations?[key] ?? "0" != value { outdated.append($0.metadata.name) }
            }
            let body = Array(try JSONEncoder().encode(["metadata": ["annotations": [key: value]]]))
            await outdated.concurrentMap(width: Self.patchesAtOnce) { agent in
                let path = "\(podsPath)/\(KubernetesClient.escaped(agent))"
                do throws(KubernetesError) {
                    try await client.send(.init(.patch, path, body: body, contentType: "application/merge-patch+json"))
                } catch { if error.status != 404 { say(error.message) } }
            }
        } catch { say("cannot tell the agents of cluster.tagFallback: \(error)") }
    }

    private func leave() async throws -> String {
        let agents: Metadata = try await daemonSet(names[0]).metadata
        if try await isJobOlder(than: agents) {
            return "this Job belongs to an earlier installation, so it changes nothing"
        }
        let owner = agents.annotations?["meta.helm.sh/release-name"]
        guard owner != nil || pod["ONLY_HELM_RELEASE"] != "true" else {
            return "Helm did not install the DaemonSet \(names[0]), so this is no uninstall: "
                + "render the chart with hooks.enabled=false"
        }
        // Helm leaves the pods of tests and of failed hooks, whose containers would keep chunkd on their nodes. After
        // the wait, these names could belong to a rollback.
        let first = names[0]
        for path in [
            "\(podsPath)/\(first)-test", "\(daemonSetsPath)/\(first)-pull",
            "\(daemonSetsPath)/\(first)-pull-control-plane", "\(jobsPath)/\(first)-pulled",
            "\(jobsPath)/\(first)-unblock",
        ] {
            await delete(path)
        }
        for name in names where try await !daemonSet(name).isMirrorOnly {
            try await patch(name, DaemonSet.leavingPatch)
        }
        let skipped = try await wait(for: .left, to: "complete their images (kubectl logs POD -c gate)")
        try await warnAboutTaints()
        return "chunkd can be uninstalled: no node needs its agent any more" + Self.except(skipped)
    }

    /// Helm leaves the Job of a failed uninstall behind, and its pod starts as soon as the image can be pulled.
    private func isJobOlder(than agents: Metadata) async throws -> Bool {
        struct Job: Decodable, Sendable { let metadata: Metadata }
        guard let installed: Double = agents.created else { return false }
        let request = KubernetesClient.Request(.get, "\(jobsPath)/\(names[0])-leave")
        let job: Job? = try await retrying {
            do { return try await client.fetch(Job.self, request) } catch let error as KubernetesError
                where error.status == 403 || error.status == 404
            {
                // An older chart does not grant this right, and Kustomize may have renamed the Job.
                return nil
            }
        }
        return job?.metadata.created.map { $0 < installed } == true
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

    /// Waits for the pods of the DaemonSets, and returns the nodes that it has skipped.
    private func wait(for goal: NodeWait.Goal, to task: String) async throws -> [String: NodeWait.Excuse] {
        var wait = NodeWait(for: goal)
        var reported: Set<String>?
        let start = ContinuousClock.now
        while true {
            var sets: [DaemonSet] = []
            for name in names { sets.append(try await daemonSet(name)) }
            var progress: [String: NodeWait.Progress] = [:]
            try await retrying {
                progress = [:]
                try await client.list(Pod.self, at: podsPath, selector: sets[0].selector) { pod in
                    if let node = pod.node, progress[node] != .waiting { progress[node] = wait.progress(of: pod) }
                }
            }
            let unready = try await nodes { $0.readiness != "True" }
            let desired = sets.reduce(0) { $0 &+ ($1.status?.desiredNumberScheduled ?? 0) }
            if sets.allSatisfy(\.isObserved) {
                switch wait.verdict(on: progress, unready: unready, desired: desired, now: .now - start) {
                case .over(let skipped):
                    for excuse in NodeWait.Excuse.allCases where skipped.values.contains(excuse) {
                        say("skipped, \(excuse.rawValue): \(Self.abridged(Set(skipped.filter { $1 == excuse }.keys)))")
                    }
                    return skipped
                case .waiting(let rest):
                    if rest != reported { say("waiting for \(rest.count) nodes to \(task): \(Self.abridged(rest))") }
                    reported = rest
                }
            }
            // Listing is expensive in a large cluster.
            try await Task.sleep(for: .seconds(1 + progress.count / 100))
        }
    }

    // MARK: - Requests

    private func patch(_ name: String, _ body: String, type: String = "strategic-merge") async throws {
        let request = KubernetesClient.Request(
            .patch, "\(daemonSetsPath)/\(name)?fieldManager=\(DaemonSet.fieldManager)", body: Array(body.utf8),
            contentType: "application/\(type)-patch+json")
        _ = try await retrying { try await client.send(request) }
    }

    private func disown(_ name: String) async throws {
        for attempt in 1... {
            guard let change = try await daemonSet(name).disowningPatch else { return }
            do { return try await patch(name, change, type: "json") } catch let error as KubernetesError {
                // Every write of the status can reorder the list of managers.
                guard error.status == 422, attempt < Self.maxAttempts else { throw error }
            }
        }
    }

    private func delete(_ path: String, options: String = "propagationPolicy=Background") async {
        do { try await client.send(.init(.delete, "\(path)?\(options)")) } catch {
            if error.status != 404 { say(error.message) }
        }
    }

    private func daemonSet(_ name: String) async throws -> DaemonSet {
        try await retrying { try await client.fetch(DaemonSet.self, .init(.get, "\(daemonSetsPath)/\(name)")) }
    }

    private func existingDaemonSet(_ name: String) async throws -> DaemonSet? {
        do { return try await daemonSet(name) } catch let error as KubernetesError where error.status == 404 {
            return nil
        }
    }

    private func nodes(matching selector: String = "", where isWanted: (KubernetesNode) -> Bool) async throws -> Set<
        String
    > {
        try await retrying {
            var found: Set<String> = []
            try await client.list(KubernetesNode.self, at: KubernetesNode.path, selector: selector) {
                if isWanted($0) { found.insert($0.metadata.name) }
            }
            return found
        }
    }

    /// Retries for three minutes. The status 410 means that a paged list has expired.
    private func retrying<Value>(_ body: () async throws -> Value) async throws -> Value {
        var backoff = Backoff(first: .seconds(1), limit: .seconds(30))
        for _ in 0..<Self.maxAttempts {
            do { return try await body() } catch let error as KubernetesError {
                guard error.isTransient || error.status == 410 else { throw error }
                say("retrying: \(error)")
            }
            try await Task.sleep(for: backoff.next())
        }
        return try await body()
    }

    private static func abridged(_ names: Set<String>) -> String {
        names.sorted().prefix(maxNames).joined(separator: " ")
    }
}
