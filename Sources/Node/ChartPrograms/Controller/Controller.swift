import Concurrency
import HTTPServing
import HTTPTransfer
import Kubernetes
import LinuxSystem
import Logging
import Synchronization
import Telemetry

/// chunkd as the controller (`--role controller`): it removes startup taints, tells agents which nodes were removed from
/// the cluster, and runs `PullEvents`. It watches the Nodes and the agents' pods, and writes no files. Thread-safe.
///
/// The chart sets NAMESPACE, AGENT_SELECTOR, AGENT_PORT, STARTUP_TAINTS and TIMEOUT_SECONDS, and may set POD_EVENTS.
package final class Controller: Sendable {
    /// Time between two decisions while a node is tainted.
    private static let tick: Duration = .milliseconds(25)
    private static let probeTimeouts = TransferTimeouts(connect: .seconds(1), total: .seconds(2))

    private let api: KubernetesClient
    private let agents = TransferClient(limits: TransferLimits(maxIdleConnections: StartupTaints.maxProbes))
    private let podsPath: String
    private let selector: String
    private let agentPort: Int
    private let logger: Logger
    let metrics = ControllerMetrics()
    private let cluster: Mutex<ClusterNodes>
    private let pullEvents: PullEvents?
    private let changes = Signal()
    private let start = ContinuousClock.now

    private var now: Duration { ContinuousClock.now - start }

    /// - Parameter eventDelay: the time between a pull and its Event; nil for the usual one.
    package init(
        _ pod: PodEnvironment, serviceAccountDirectory: String, eventDelay: Duration? = nil, logger: Logger
    ) throws {
        podsPath = "/api/v1/namespaces/\(KubernetesClient.escaped(try pod.required("NAMESPACE")))/pods"
        selector = try pod.required("AGENT_SELECTOR")
        agentPort = try pod.number("AGENT_PORT", in: 1...65_535)
        let limit = Duration.seconds(try pod.number("TIMEOUT_SECONDS", in: 1...86_400))
        api = try KubernetesClient(environment: pod.variables, directory: serviceAccountDirectory)
        cluster = Mutex(ClusterNodes(StartupTaints(keys: Set(pod.words("STARTUP_TAINTS")), limit: limit)))
        self.logger = logger
        pullEvents =
            pod["POD_EVENTS"] == "true"
            ? PullEvents(
                api: try KubernetesClient(environment: pod.variables, directory: serviceAccountDirectory),
                delay: eventDelay ?? PullEvents.usualDelay, metrics: metrics, logger: logger) : nil
    }

    /// Runs until the task is cancelled. Serves metrics, probes and agents at `address`.
    package func run(address: (host: String, port: Int)?) async throws {
        metrics.registry.onCollect { [weak self] in self?.updateMetrics() }
        var server: HTTPServer?
        if let address {
            server = try await TelemetryServer.start(
                host: address.host, port: address.port, group: EventLoops.metrics, registry: metrics.registry,
                pages: [
                    ControllerProtocol.absentPath: { [self] in absent(query: $0) },
                    MissingAgents.page: { [self] in missing(query: $0) },
                ],
                readiness: { [self] in
                    cluster.withLock { $0.isCurrent } ? .ready : .notReady(reason: "cannot watch nodes and pods")
                })
        }
        await withDiscardingTaskGroup { tasks in
            tasks.addTask { await self.followNodes() }
            tasks.addTask { await self.followPods() }
            if let pullEvents { tasks.addTask { await pullEvents.run(locate: self.agent(on:)) } }
            while await changes.wait(until: { cluster.withLock { $0.taints.count > 0 } }) {
                let actions = cluster.withLock {
                    $0.taints.actions(pods: $0.pods, arePodsCurrent: $0.arePodsCurrent, now: now)
                }
                for action in actions { tasks.addTask { await self.perform(action) } }
                guard (try? await Task.sleep(for: Self.tick)) != nil else { break }
            }
        }
        await server?.stop()
        await agents.shutDown()
        await api.shutDown()
    }

    @Sendable private func agent(on node: String) -> (address: String, podUID: String)? {
        guard let agent = cluster.withLock({ $0.pods.agent(on: node) }), let address = agent.address,
            Self.isAddress(address)
        else { return nil }
        return (socketAddress(address, agentPort), agent.uid)
    }

    private static func isAddress(_ text: String) -> Bool { text.allSatisfy { $0.isHexDigit || ".:".contains($0) } }

    private func updateMetrics() {
        let (isCurrent, count) = cluster.withLock { ($0.isCurrent, $0.taints.count) }
        metrics.ready.set(isCurrent ? 1.0 : 0.0)
        metrics.taintedNodes.set(count)
        metrics.missingAgents.set(cluster.withLock { $0.missing.overdueCount(unixSeconds: WallClock.seconds) })
    }

    private func missing(query: Substring) -> (status: Int, text: String) {
        let known: ClusterNodes = cluster.withLock { $0 }
        guard known.pods.contains(uid: query) else { return (403, "only agents may ask\n") }
        return known.isCurrent ? (200, known.missing.text(without: known.isAbsent)) : (503, "not ready\n")
    }

    private func absent(query: Substring) -> (status: Int, text: String) {
        let names = ControllerProtocol.names(in: query)
        return cluster.withLock { cluster in
            cluster.isCurrent
                ? (200, names.filter(cluster.isAbsent).joined(separator: ",") + "\n") : (503, "not ready\n")
        }
    }

    // MARK: - Watching

    private func followNodes() async {
        await follow(KubernetesNode.self, at: KubernetesNode.path, selector: "", name: { $0.metadata.name }) {
            [self] update in
            cluster.withLock { cluster in
                switch update {
                case .changed(let node):
                    let age = node.metadata.created.map { WallClock.seconds - $0 } ?? 0
                    cluster.note(node, age: .seconds(age), now: now)
                case .deleted(let name): cluster.forget(node: name)
                case .listed(let names): cluster.keep(onlyNodes: names)
                case .current(let isCurrent): cluster.areNodesCurrent = isCurrent
                }
            }
            changes.wake()
        }
    }

    private func followPods() async {
        await follow(Pod.self, at: podsPath, selector: selector, name: { $0.metadata.name }) { [self] update in
            cluster.withLock { cluster in
                switch update {
                case .changed(let pod):
                    cluster.pods.note(pod, now: now)
                    cluster.missing.note(pod)
                case .deleted(let name):
                    cluster.pods.forget(name)
                    cluster.missing.forget(name)
                case .listed(let names):
                    cluster.pods.keep(only: names)
                    cluster.missing.keep(only: names)
                case .current(let isCurrent): cluster.arePodsCurrent = isCurrent
                }
            }
        }
    }

    private enum Update<Item> {
        case changed(Item)
        case deleted(String)
        /// The names in a complete list.
        case listed(Set<String>)
        case current(Bool)
    }

    /// Lists objects once and then watches them, until the task is cancelled.
    private func follow<Item: Decodable & Sendable>(
        _ type: Item.Type, at path: String, selector: String, name: @escaping @Sendable (Item) -> String,
        apply: @escaping @Sendable (Update<Item>) -> Void
    ) async {
        var (version, failures) = ("", 0)
        while !Task.isCancelled {
            let began = now
            do {
                if version.isEmpty {
                    var names: Set<String> = []
                    version = try await api.list(type, at: path, selector: selector) { item in
                        names.insert(name(item))
                        apply(.changed(item))
                    }
                    apply(.listed(names))
                    logger.info("watching", metadata: ["path": "\(path)", "objects": "\(names.count)"])
                }
                try await api.watch(type, at: path, selector: selector, after: &version) { event in
                    switch event {
                    case .changed(let item): apply(.changed(item))
                    case .deleted(let item): apply(.deleted(name(item)))
                    case .opened: apply(.current(true))
                    }
                }
                failures = 0
            } catch {
                guard !Task.isCancelled else { return }
                apply(.current(false))
                if error.status == 410 { version = "" }
                failures += 1
                report(error)
            }
            // Lists are expensive, so they back off further. A server that ends each watch at once is not flooded.
            let backoff = Backoff(first: .milliseconds(200), limit: .milliseconds(version.isEmpty ? 12_800 : 1600))
            let pause: Duration =
                failures == 0 ? .milliseconds(100) - (now - began) : backoff.delay(afterFailures: failures)
            try? await Task.sleep(for: max(.zero, pause))
        }
    }

    // MARK: - Acting

    private func perform(_ action: StartupTaints.Action) async {
        switch action {
        case .probe(let node, let uid, let address, let podUID):
            let answer = await probe(address, podUID: podUID)
            cluster.withLock { $0.taints.probed(node, uid: uid, answer, now: now) }
        case .remove(let removal): await remove(removal)
        }
    }

    private func probe(_ address: String, podUID: String) async -> StartupTaints.Answer {
        guard Self.isAddress(address) else { return .unavailable("invalid address") }
        let request = TransferRequest(
            url: "http://\(socketAddress(address, agentPort))\(ControllerProtocol.startupPath)?"
                + KubernetesClient.escaped(podUID),
            timeouts: Self.probeTimeouts)
        do {
            let result = try await agents.perform(
                request, sink: .collecting(limit: ControllerProtocol.maxResponseBytes))
            return ControllerProtocol.answer(status: result.head.status, body: result.body)
        } catch { return .unavailable(error.reason) }
    }

    private func remove(_ removal: TaintRemoval) async {
        do {
            try await api.send(
                .init(
                    .patch, "\(KubernetesNode.path)/\(KubernetesClient.escaped(removal.node))",
                    body: try removal.patch(),
                    contentType: "application/json-patch+json"))
        } catch {
            let failures = cluster.withLock { $0.taints.patched(removal, isRemoved: false, now: now) }
            // The first failures are usually lost races, with the other replica or a change of the node's taints.
            if failures >= 3 { report(error) }
            return
        }
        cluster.withLock { _ = $0.taints.patched(removal, isRemoved: true, now: now) }
        metrics.removals[removal.reason.rawValue].increment()
        logger.log(
            level: removal.reason.isFailure ? .warning : .info, "startup taint removed",
            metadata: [
                "node": "\(removal.node)", "reason": "\(removal.reason.rawValue)", "detail": "\(removal.message)",
            ])
        do {
            let event = try removal.event(at: UTCTime.text(unixSeconds: WallClock.seconds))
            try await api.send(.init(.post, "/api/v1/namespaces/default/events", body: event))
        } catch { report(error) }
    }

    private func report(_ error: any Error) {
        metrics.errors.increment()
        logger.warning("a request to the API server failed", metadata: ["error": "\(error)"])
    }
}
