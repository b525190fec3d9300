import Concurrency
import HTTPTransfer
import Kubernetes
import LinuxSystem

/// `chart-test`, the pod of `helm test`. It checks the agents that the label selector AGENTS
/// matches, and then runs the `PullProof`. With SNAPSHOTS, containerd runs this pod on chunkd.
struct ChartTest: Sendable {
    private enum Finding: Sendable {
        case good(TestedRelease.Agent)
        /// `isFinal`: waiting does not help.
        case problem(String, isFinal: Bool = false)
    }

    /// How long agents may take to start.
    var timeout: Duration = .seconds(180)
    /// How long they may take to notice a step that the operator has just taken.
    var grace: Duration = .seconds(10)

    private static let agentsAtOnce: Int = 50
    private static let maxProblems: Int = 20

    private let pod: PodEnvironment
    private let release: TestedRelease
    private let selector: String
    private let port: Int
    private let api: KubernetesClient
    private let client = TransferClient()

    private var podsPath: String { "/api/v1/namespaces/\(KubernetesClient.escaped(release.namespace))/pods" }

    init(_ pod: PodEnvironment) throws {
        self.pod = pod
        release = try TestedRelease(pod)
        selector = try pod.required("AGENTS")
        port = try pod.number("METRICS_PORT", in: 1...65_535)
        api = try pod.client()
    }

    func run(say: @escaping (String) -> Void) async throws {
        let agents: [TestedRelease.Agent] = try await waitForAgents()
        say("ok: \(agents.count) agents are running" + (release.hasPeers ? " and see each other" : ""))
        if pod["SNAPSHOTS"] == "true" {
            let mounts = try readProcFile("/proc/self/mounts", limit: 1 << 20)
            guard Self.isOnChunkd(mounts: String(decoding: mounts, as: UTF8.self)) else {
                throw ProgramError(
                    "this pod does not run on chunkd's snapshots; see the logs of the containers install and gate on its node"
                )
            }
            say("ok: containerd runs this pod on chunkd's snapshots")
        }
        let serving: [TestedRelease.Agent] = agents.filter { release.servesPulls(isMirrorOnly: $0.isMirrorOnly) }
        if serving.isEmpty, release.use == .nothing {
            throw ProgramError(
                "no image uses chunkd, because no mode is selected. Run one of:\n"
                    + ["containerd.defaultSnapshotter=true", "mirrorOnly=true"].map(release.upgrade).joined(
                        separator: "\n"))
        }
        if agents.count > 1, !release.hasPeers {
            throw ProgramError(
                "the nodes share nothing, because they have no certificates. Run: "
                    + release.upgrade(setting: "certificates.mode=issuer")
                    + "\nOn Kubernetes 1.29, choose another mode: see docs/operate/peers.md")
        }
        guard !serving.isEmpty else { return say("skipped: pulls, since containerd does not use chunkd by default") }
        let puller = try TestPod(pod, client: api, podsPath: podsPath)
        try await PullProof(release: release, pull: puller.pull, say: say).run(on: serving)
    }

    static func isOnChunkd(mounts: String) -> Bool {
        mounts.split(separator: "\n").contains { line in
            line.hasPrefix("overlay / ")
                && line.split(separator: ",").contains { $0.hasPrefix("upperdir=") && $0.contains("/gate/snapshots/") }
        }
    }

    private func waitForAgents() async throws -> [TestedRelease.Agent] {
        let start: ContinuousClock.Instant = .now
        while true {
            var (agents, problems, isFinal): ([TestedRelease.Agent], [String], Bool) = ([], [], false)
            for finding in await examineAgents() {
                switch finding {
                case .good(let agent): agents.append(agent)
                case .problem(let text, isFinal: true):
                    problems.insert(text, at: 0)
                    isFinal = true
                case .problem(let text, _): problems.append(text)
                }
            }
            if problems.isEmpty { return agents }
            guard .now - start < (isFinal ? grace : timeout) else {
                let rest: Int = problems.count - Self.maxProblems
                throw ProgramError(
                    problems.prefix(Self.maxProblems).joined(separator: "\nFAILED: ")
                        + (rest > 0 ? "\nand \(rest) more nodes" : ""))
            }
            try await Task.sleep(for: .seconds(2))
        }
    }

    private func examineAgents() async -> [Finding] {
        var pods: [Pod] = []
        do throws(KubernetesError) {
            try await api.list(Pod.self, at: podsPath, selector: selector) { pods.append($0) }
        } catch { return [.problem(error.message)] }
        guard !pods.isEmpty else {
            return [.problem("no agent runs. To see why, run: kubectl -n \(release.namespace) describe daemonset")]
        }
        let members: Int = release.hasPeers ? pods.count : 0
        var findings: [Finding] = []
        for start in stride(from: 0, to: pods.count, by: Self.agentsAtOnce) {
            findings += await Array(pods[start...].prefix(Self.agentsAtOnce)).concurrentMap {
                await examine($0, members: members)
            }
        }
        return findings
    }

    private func examine(_ agent: Pod, members: Int) async -> Finding {
        let (name, node) = (agent.metadata.name, agent.node ?? agent.metadata.name)
        guard let report: AgentReport = await report(of: agent) else {
            let found: String = agent.isReady ? "does not respond" : agent.progress
            return .problem(
                "\(node): the agent's pod \(found). To see why, run: kubectl -n \(release.namespace) describe pod \(name)"
            )
        }
        let advice: String = "For details, run: \(release.chunkctl("doctor", in: name))"
        if release.servesPulls(isMirrorOnly: agent.isMirrorOnly), report.state != .done {
            return .problem(
                "\(node): the node's setup is \(report.state.rawValue): \(report.reason)\n\(advice)",
                isFinal: ![.waiting, .retrying].contains(report.state))
        }
        guard report.isConnected else { return .problem("\(node): the agent is not connected to chunkgate. \(advice)") }
        guard report.members >= members else {
            return .problem("\(node): the agent sees \(report.members) of \(members) nodes. \(advice)")
        }
        return .good(TestedRelease.Agent(pod: name, node: node, isMirrorOnly: agent.isMirrorOnly, report: report))
    }

    private func report(of agent: Pod) async -> AgentReport? {
        guard let address: String = agent.status?.podIP else { return nil }
        let request = TransferRequest(
            url: "http://\(socketAddress(address, port))/metrics", timeouts: TransferTimeouts(total: .seconds(5)))
        guard let result = try? await client.perform(request, sink: .collecting(limit: AgentReport.maxBytes)),
            result.head.status == 200
        else { return nil }
        return AgentReport(metrics: String(decoding: result.body, as: UTF8.self))
    }
}
