import AgentTelemetry
import ChartPrograms
import ControlAPI
import Synchronization
import Telemetry

/// The installer's outcome, as `stat` and `doctor` show it.
extension InstallerStatus {
    var problem: HealthProblem? {
        state == .done ? nil : HealthProblem(code: "installer_\(state.rawValue)", message: "installer: \(message)")
    }

    var check: DoctorCheck {
        let advice = "new pods may not use chunkd: see kubectl logs POD -c gate, and docs/install/kubernetes.md"
        return switch state {
        case .done: DoctorCheck(name: "installer", status: .ok, found: "the node is set up as the chart's values ask")
        case .waiting, .retrying: DoctorCheck(name: "installer", status: .warn, found: message, advice: advice)
        case .incomplete, .failed: DoctorCheck(name: "installer", status: .fail, found: message, advice: advice)
        case .leaving:
            DoctorCheck(
                name: "installer", status: .fail, found: message,
                advice: "finish helm uninstall, or take it back: docs/install/kubernetes.md, Uninstall")
        }
    }
}

/// The installer's outcome and errors as metrics. The outcome has no series outside the chart's pod.
enum InstallerMetric {
    private static let maxReasons: Int = 32

    static func declare(in metrics: AgentMetrics, pod: PodEnvironment) {
        let registry = metrics.registry
        let info = registry.gauges(
            "chunkd_installer_info",
            "1 for the state of the chart's installer and its reason. Unless it is done, new pods may not use chunkd.",
            labels: [
                MetricLabel("state", values: InstallerStatus.State.allCases.map(\.rawValue)),
                MetricLabel("reason", upTo: maxReasons),
            ])
        let errors = metrics.toleratedErrors["installer"]
        let current = Mutex<Gauge?>(nil)
        registry.onCollect {
            guard let status = pod.installation else { return }
            errors.mirror(total: status.toleratedErrors)
            let series: Gauge = info[status.state.rawValue, status.reason]
            current.withLock { current in
                if current !== series { current?.set(0) }
                series.set(1)
                current = series
            }
        }
    }
}

extension ClusterReply {
    /// Adds the controller's reasons for nodes without an agent. A node's own answer is more recent.
    func adding(missingAgents reasons: [String: String]) -> ClusterReply {
        var reply = self
        let others = Set(reasons.keys).subtracting(nodes.map(\.name)).subtracting(unanswered.map(\.name))
        reply.unanswered += others.map { UnansweredNode(name: $0, zone: "", version: "", reason: "no_agent") }
        reply.unanswered.sort { $0.name < $1.name }
        for (index, node) in reply.unanswered.enumerated() {
            reply.unanswered[index].installerReason = reasons[node.name]
        }
        return reply
    }
}
