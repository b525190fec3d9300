import ControlAPI
import Synchronization
import Testing

@Suite(.timeLimit(.minutes(5))) struct ClusterCommandTests {
    private func run(_ command: String, _ reply: ClusterReply?, gap: Bool = false) async throws -> ChunkctlRun {
        let agent = try await ScriptedAgent(integrityGap: gap)
        agent.cluster.withLock { $0 = reply }
        let run = try await ChunkctlRun.run(
            command.split(separator: " ").map(String.init) + ["--socket", agent.socket])
        await agent.end()
        return run
    }

    private func reply(_ state: String = "ready", unanswered: String = "dead") -> ClusterReply {
        var reply = ClusterReply(node: "a")
        reply.nodes = [ClusterNodeStat(name: "a", zone: "z\n\u{1B}[2J", version: "1")]
        reply.unanswered = [UnansweredNode(name: "gone", zone: "", version: "1", reason: unanswered)]
        (reply.totals.traffic.peerBytes, reply.totals.traffic.registryBytes) = (3 << 20, 1 << 20)
        reply.saving = Saving(sentBytes: 1 << 20, plainBytes: 4 << 20)
        var entry = ClusterPreheat(reference: "r.example/a:latest")
        (entry.listed, entry.nodeCount, entry.completeCount) = (true, 1, state == "ready" ? 1 : 0)
        entry.nodes = [PreheatProgress(node: "a", state: state)]
        reply.preheat = [entry]
        return reply
    }

    @Test func statLeadsWithTheSavingAndHealth() async throws {
        let healthy = try await run("stat", nil).output.split(separator: "\n")
        #expect(
            healthy.starts(with: ["saving:  the registries sent 2 MiB instead of 8 MiB (75% less)", "health:  healthy"])
        )
        #expect(try await run("stat", nil, gap: true).output.contains("less)\nhealth:   UNHEALTHY\nproblem:"))
    }

    @Test func theClusterViewNamesMissingNodesAndEscapesTheirText() async throws {
        var reply = reply()
        let text = try await run("stat --cluster", reply).output
        for part in [
            "1 of 2 nodes healthy, 1 did not answer", "1 MiB instead of 4 MiB", "z??[2J", "gone", "declared dead",
        ] {
            #expect(text.contains(part), "\(text)")
        }
        reply.nodes[0].problems = ["unresponsive"]
        #expect(try await run("stat --cluster", reply).output.contains("-  unresponsive"))
        reply.nodes[0].problems = ["integrity_gap"]
        let json = try await run("stat --cluster -o json", reply)
        #expect(json.status == 1)
        #expect(try AnswerSchema.read().problems(of: JSONValue(json.output), as: "ClusterReply") == [])
    }

    @Test(arguments: [
        ("a:1", 0, "requested: no index, 3 MiB fetched"), ("a:1 --wait", 0, "retained: 2 copies"),
        ("a:slow --wait --timeout 50ms", 1, "timed out after 50ms"),
        ("a:1 --timeout soon", 2, "expected a positive duration"),
    ])
    func retainReportsItsOutcome(arguments: String, status: Int, text: String) async throws {
        let run = try await run("retain r.example/" + arguments, nil)
        #expect(run.status == status && (run.output + run.errors).contains(text), "\(run.output) \(run.errors)")
    }

    @Test func copiesAndBudgetsAppearOnlyWithHolders() async throws {
        var reply = reply()
        reply.images = [ClusterImage(id: "ab")]
        let before = try await run("images --cluster", reply).output
        #expect(!before.contains("RETAINED") && !before.contains("HOLDER"))
        reply.images[0].retention = ImageRetention(copies: 1, wantedCopies: 2, retainedBytes: 0, reason: "no_space")
        reply.nodes[0].retention = RetentionBudget(budgetBytes: 50 << 30, usedBytes: 7 << 30)
        let text = try await run("images --cluster", reply).output
        for part in ["RETAINED", "1 copy (no space)", "7 GiB", "50 GiB"] { #expect(text.contains(part), "\(text)") }
    }

    @Test func theClusterViewSaysWhyNodesAreNotSetUp() async throws {
        var reply = reply(unanswered: "no_agent")
        (reply.nodes[0].problems, reply.nodes[0].installerReason) = (["installer_incomplete"], "kata\u{1B}")
        reply.unanswered[0].installerReason = "SELinux is enforcing"
        let text = try await run("stat --cluster", reply).output.split(separator: " ").joined(separator: " ")
        for part in ["0 of 2 nodes healthy", "installer incomplete\n", "\na kata?", "\ngone SELinux is enforcing"] {
            #expect(text.contains(part), "\(text)")
        }
        #expect(try await run("images --cluster --wait r.example/a", reply).status == 0)
    }

    @Test func waitingSucceedsOnlyWhenEverySelectedNodeIsKnownToBeReady() async throws {
        #expect(try await run("images --cluster --wait r.example/a", reply()).status == 0)
        #expect(try await run("images --cluster --wait", ClusterReply(node: "a")).status == 1)
        var stale = reply()
        stale.ageSeconds = 600
        for (image, reply) in [
            ("", reply("failed")), ("", reply(unanswered: "timeout")), ("r.example/a:2", reply()), ("", stale),
        ] {
            let run = try await run("images --cluster --wait --timeout 500ms \(image)", reply)
            #expect(run.status == 1 && run.errors.contains("timed out after 500ms"), "\(run.errors)")
        }
    }

    @Test(arguments: [
        "--wait", "r.example/a", "--cluster --timeout 1s", "--cluster --wait --timeout soon", "--cluster r.example/A::",
        "--cluster --wait abcdef",
    ])
    func invalidArgumentsAreUsageErrors(arguments: String) async throws {
        #expect(try await run("images " + arguments, reply()).status == 2)
    }
}
