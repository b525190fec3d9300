import AgentTelemetry
import ControlAPI
import LinuxSystem
import Telemetry
import TestSupport
import Testing

@testable import Agent
@testable import ChartPrograms

@Suite struct InstallerHealthTests {
    @Test func onlyANodeThatIsDoneIsHealthy() {
        #expect(InstallerStatus("done").problem == nil && InstallerStatus("done").reason.isEmpty)
        for text in [nil, "", "\ndone", "unknown"] as [String?] {
            #expect(InstallerStatus(text).problem?.code == "installer_waiting")
        }
        let status = InstallerStatus("incomplete\nkata\u{1B} has a snapshotter\n\nlater field")
        #expect(status.check.status == .fail && status.check.found == "kata has a snapshotter")
        #expect(InstallerStatus("failed\n" + String(repeating: "x", count: 5000)).reason.count == 1024)
    }

    @Test func theMetricFollowsTheInstallerAndLeavesOutItsDetails() throws {
        let root = try TemporaryDirectory()
        defer { withExtendedLifetime(root) {} }
        let (pod, metrics) = (PodEnvironment(variables: [:], root: root.path), AgentMetrics())
        InstallerMetric.declare(in: metrics, pod: pod)
        func lines() -> [Substring] { metrics.registry.exposition().split(separator: "\n") }
        func current() -> [Substring] {
            lines().filter { $0.hasPrefix("chunkd_installer_info") && $0.hasSuffix("} 1") }
        }
        #expect(current().isEmpty)
        for path in ["/run", "/run/chunkd-doctor"] { try Directory.create(root.path + path, mode: 0o700) }
        try pod.write("waiting\nbusy\nprivate/app\n", to: "/run/chunkd-doctor/outcome")
        #expect(current() == [#"chunkd_installer_info{state="waiting",reason="busy"} 1"#])
        #expect(pod.installation?.check.found == "busy: private/app")
        try pod.write("done\n\n\n", to: "/run/chunkd-doctor/outcome")
        #expect(current() == [#"chunkd_installer_info{state="done",reason=""} 1"#])
        #expect(pod.installation?.toleratedErrors == 0)
        try pod.write("done\n\n\n7\nlater field\n", to: "/run/chunkd-doctor/outcome")
        #expect(lines().contains(#"chunkd_tolerated_errors_total{program="installer"} 7"#))
    }

    @Test func aNodeWithoutAnAgentIsListedOnce() {
        var reply = ClusterReply(node: "a")
        reply.nodes = [ClusterNodeStat(name: "a", zone: "", version: "1")]
        reply.unanswered = [UnansweredNode(name: "c", zone: "", version: "1", reason: "dead")]
        let rows = reply.adding(missingAgents: ["a": "x", "b": "y", "c": "z"]).unanswered
        #expect(rows.map { "\($0.name) \($0.reason) \($0.installerReason ?? "")" } == ["b no_agent y", "c dead z"])
    }
}
