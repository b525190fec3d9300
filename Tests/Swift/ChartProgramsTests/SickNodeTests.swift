import Testing

@testable import ChartPrograms
@testable import IssuerTestSupport

@Suite struct SickNodeTests {
    /// The verdict when nothing has changed for this long.
    private func verdict(
        _ goal: NodeWait.Goal, done: Int, waiting: Int, absent: Int = 0, after seconds: Int
    ) -> NodeWait.Verdict {
        var nodes: [String: NodeWait.Progress] = [:]
        for index in 0..<done + waiting { nodes["\(index)"] = index < waiting ? .waiting : .done }
        var wait = NodeWait(for: goal)
        _ = wait.verdict(on: nodes, unready: [], desired: nodes.count + absent, now: .seconds(100))
        return wait.verdict(on: nodes, unready: [], desired: nodes.count + absent, now: .seconds(100 + seconds))
    }

    @Test func anUpgradeLeavesOnlyAFewNodesBehind() {
        #expect(verdict(.pulled, done: 1, waiting: 1, after: 59) == .waiting(["0"]))
        #expect(verdict(.pulled, done: 1, waiting: 1, after: 60) == .over(skipped: ["0": .stalled]))
        #expect(verdict(.pulled, done: 18, waiting: 1, absent: 1, after: 60) == .over(skipped: ["0": .stalled]))
        #expect(verdict(.pulled, done: 17, waiting: 2, after: 3600) == .waiting(["0", "1"]))
        #expect(verdict(.pulled, done: 1, waiting: 0, absent: 2, after: 3600) == .waiting([]))
        #expect(verdict(.pulled, done: 0, waiting: 1, after: 3600) == .waiting(["0"]))
    }

    @Test func anUninstallWaitsForEveryReadyNode() throws {
        #expect(verdict(.left, done: 99, waiting: 1, after: 3600) == .waiting(["0"]))
        let rejected: Pod = try Fixture.decode(Fixture.pod(on: "a", status: #""phase":"Failed","#))
        #expect(NodeWait(for: .left).progress(of: rejected) == .waiting)
    }

    @Test func theRolloutGetsRoomForOneHealthyNode() throws {
        func raised(_ allowed: String, sick: Int, of nodes: Int, type: String = "RollingUpdate") throws -> Int? {
            let set: DaemonSet = try Fixture.decode(
                """
                {"metadata":{"name":"a","annotations":{"chunkd.dev/sick-nodes":"\(sick)"}},
                "spec":{"selector":{"matchLabels":{}},
                "updateStrategy":{"type":"\(type)","rollingUpdate":{"maxUnavailable":\(allowed)}}},
                "status":{"desiredNumberScheduled":\(nodes)}}
                """)
            return set.unblockingPatch.flatMap { Int($0.filter(\.isNumber)) }
        }
        #expect(try raised(#""10%""#, sick: 1, of: 2) == 2)
        #expect(try raised(#""10%""#, sick: 1, of: 10) == 2)
        #expect(try raised(#""10%""#, sick: 1, of: 11) == nil)
        #expect(try raised("1", sick: 3, of: 100) == 4)
        #expect(try raised("1", sick: 0, of: 3) == nil)
        #expect(try raised("1", sick: 2, of: 3) == nil)
        #expect(try raised("0", sick: 1, of: 3) == nil)
        #expect(try raised("1", sick: 1, of: 3, type: "OnDelete") == nil)
    }

    @Test(arguments: ["{}", #"{"chunkd.dev/leaving":"true"}"#], ["10%", "100%"])
    func agentsThatAnUninstallOrItsRollbackReplacesAreNotSick(annotations: String, allowed: String) throws {
        let set: DaemonSet = try Fixture.decode(
            """
            {"metadata":{"name":"a"},
            "spec":{"selector":{"matchLabels":{}},"template":{"metadata":{"annotations":\(annotations)}},
            "updateStrategy":{"rollingUpdate":{"maxUnavailable":"\(allowed)"}}}}
            """)
        let unready: Pod = try Fixture.decode(#"{"metadata":{"name":"b"},"spec":{"nodeName":"n"}}"#)
        #expect(set.showsSickness(unready) == (allowed == "10%"))
    }

    @Test func onlyAnAgentsUIDAdmitsToTheMissingNodes() throws {
        var pods = AgentPods()
        for metadata in [#"{"name":"a","uid":"12"}"#, #"{"name":"b"}"#] {
            pods.note(try Fixture.decode(#"{"metadata":\#(metadata),"spec":{"nodeName":"n"}}"#), now: .zero)
        }
        #expect(pods.contains(uid: "12") && !pods.contains(uid: "1") && !pods.contains(uid: ""))
        pods.forget("a")
        #expect(!pods.contains(uid: "12"))
    }

    @Test func theControllerNamesNodesWhosePodIsPending() throws {
        var missing = MissingAgents()
        let pending = """
            "phase":"Pending","initContainerStatuses":[{"name":"install","state":{"waiting":{"reason":"ErrImagePull"}}}],
            """
        for node in ["a", "started", "gone"] {
            missing.note(try Fixture.decode(Fixture.pod(on: node, status: pending)))
        }
        missing.note(try Fixture.decode(Fixture.pod(on: "started", status: #""phase":"Running","#)))
        let reasons = MissingAgents.reasons(in: missing.text { $0 == "gone" })
        #expect(reasons == ["a": "its pod waits for its container install (ErrImagePull)"])
        missing.keep(only: ["agent-a"])
        #expect(missing.overdueCount(unixSeconds: 299) == 0 && missing.overdueCount(unixSeconds: 300) == 1)
        for node in 0..<300 { missing.note(try Fixture.decode(Fixture.pod(on: "n\(node)", status: pending))) }
        let lines = missing.text { _ in false }.split(separator: "\n")
        #expect(lines.count == MissingAgents.maxNodes)
    }
}
