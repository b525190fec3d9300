import Foundation
import LinuxSystem
import Testing

@testable import ChartPrograms
@testable import IssuerTestSupport

@Suite struct StartupTaintsTests {
    private var taints = StartupTaints(keys: [Fixture.taint, "example.com/wait"], limit: .seconds(180))
    private var pods = AgentPods()
    private var arePodsCurrent = true

    private mutating func note(_ node: String, age: Int = 0, at second: Double = 0) throws {
        taints.note(try Fixture.decode(node), age: .seconds(age), now: .seconds(second))
    }

    private mutating func note(pod: String, at second: Double = 0) throws {
        pods.note(try Fixture.decode(pod), now: .seconds(second))
    }

    /// Answers the probes that are due, and returns the removals.
    @discardableResult
    private mutating func step(_ second: Double, _ answer: StartupTaints.Answer = .waiting("x")) -> [TaintRemoval] {
        var removals: [TaintRemoval] = []
        for action in taints.actions(pods: pods, arePodsCurrent: arePodsCurrent, now: .seconds(second)) {
            switch action {
            case .probe(let node, let uid, _, _): taints.probed(node, uid: uid, answer, now: .seconds(second))
            case .remove(let removal): removals.append(removal)
            }
        }
        return removals
    }

    @Test mutating func aStartedNodeLosesOnlyItsStartupTaintsAndOnlyOnce() throws {
        try note(Fixture.node("a", taints: ["gpu", Fixture.taint, "spot", "example.com/wait"]))
        try note(pod: Fixture.pod(on: "a", isReady: true))
        for second in [0.0, 20, 40] { #expect(step(second).isEmpty, "a ready pod is not enough") }
        step(40.1, .started)
        let removals = step(40.1)
        let removal = try #require(removals.first)
        #expect(removal.reason == .ready && removal.message.contains("after 40 s"))
        let patch: [[String: String]] = try Fixture.decode(String(decoding: try removal.patch(), as: UTF8.self))
        #expect(
            patch.map { [$0["op"], $0["path"], $0["value"]].compactMap { $0 }.joined(separator: " ") } == [
                "test /metadata/uid uid", "test /spec/taints/3/key example.com/wait", "remove /spec/taints/3",
                "test /spec/taints/1/key \(Fixture.taint)", "remove /spec/taints/1",
            ])
        #expect(try !removal.patch().contains(UInt8(ascii: "\\")), "the API server compares escaped text")
        #expect(step(41).isEmpty)
        taints.patched(removal, isRemoved: true, now: .seconds(41))
        try note(Fixture.node("a", taints: ["gpu", "spot"]), at: 41)
        #expect(step(1000).isEmpty && taints.count == 0)
    }

    @Test mutating func aLostRaceIsRetriedWithTheNewPositions() throws {
        try note(Fixture.node("a", taints: ["not-ready", Fixture.taint]))
        try note(pod: Fixture.pod(on: "a"))
        step(1, .started)
        let removals = step(1)
        taints.patched(try #require(removals.first), isRemoved: false, now: .seconds(1))
        #expect(step(1.01).isEmpty)
        try note(Fixture.node("a", taints: [Fixture.taint, "gpu"]), at: 1.02)
        #expect(step(1.02).map(\.taints) == [[.init(index: 0, key: Fixture.taint)]])
    }

    @Test mutating func theLimitRunsFromTheNodesCreationAndSaysWhatWasMissing() throws {
        try note(Fixture.node("a"), age: 100)
        try note(pod: Fixture.pod(on: "a"))
        try note(Fixture.node("a"), age: 150, at: 50)
        #expect(step(79.9, .waiting("not ready: waiting for a certificate")).isEmpty)
        let removals = step(80)
        #expect(removals.map(\.reason) == [.timedOut] && removals[0].message.hasSuffix("waiting for a certificate"))
        #expect(String(decoding: try removals[0].event(at: ""), as: UTF8.self).contains("Warning"))
    }

    @Test mutating func aCrashingInstallerIsNamed() throws {
        let status = #""initContainerStatuses":[{"name":"install","state":{"waiting":{"reason":"CrashLoopBackOff"}}}],"#
        try note(Fixture.node("a"))
        try note(pod: Fixture.pod(on: "a", status: status))
        step(179, .unavailable("connect"))
        #expect(step(180).first?.message.hasSuffix("container install (CrashLoopBackOff)") == true)
    }

    @Test mutating func aRefusedNodeIsReleasedAtOnce() throws {
        let refused = #"{"terminated":{"exitCode":1,"message":"refused: SELinux is enforcing"}}"#
        let states = [
            "first": #""state":\#(refused)"#,
            "again": #""state":{"waiting":{"reason":"CrashLoopBackOff"}},"lastState":\#(refused)"#,
            "repaired": #""state":{"terminated":{"reason":"Completed"}},"lastState":\#(refused)"#,
            "failed": #""state":{"terminated":{"exitCode":1,"message":"systemd has closed the connection"}}"#,
        ]
        for (name, state) in states {
            try note(Fixture.node(name))
            try note(pod: Fixture.pod(on: name, status: #""initContainerStatuses":[{"name":"install",\#(state)}],"#))
        }
        let removals = step(1, .unavailable("connect"))
        #expect(removals.map(\.node) == ["again", "first"])
        for removal in removals {
            #expect(removal.reason == .refused && removal.message.hasSuffix("node: SELinux is enforcing"))
            #expect(String(decoding: try removal.event(at: ""), as: UTF8.self).contains("Warning"))
        }
    }

    /// A node from a node image has chunkd already, so its agent runs whatever the installer finds.
    @Test mutating func theAgentPassesRefusalsAndTheControllersWaitOn() throws {
        let pod = PodEnvironment(variables: [:], root: try Directory.createTemporary("startup", in: "/tmp"))
        defer { try? FileManager.default.removeItem(atPath: pod.root) }
        for path in ["/run", "/run/chunkd-doctor"] { try Directory.create(pod.root + path, mode: 0o755) }
        func ask(_ query: Substring, own: String? = nil) -> StartupTaints.Answer {
            let text = pod.startupObstacle(own: own, query: query, runDirectory: "/run") ?? ""
            return ControllerProtocol.answer(status: 503, body: Array((ControllerProtocol.notReady + text).utf8))
        }
        try note(Fixture.node("a"))
        try note(pod: Fixture.pod(on: "a"))
        step(1, ask("uid", own: "joining the cluster"))
        step(2, ask(Substring(repeating: "x", count: 65)))
        #expect(pod.text(of: "/run/awaited") == nil, "an interrupted pull would be repeated without peers")
        step(3, ask("uid"))
        #expect(step(4, ask("")).isEmpty && pod.text(of: "/run/awaited") == "uid")
        try pod.write("incomplete\nanother snapshotter", to: "/run/chunkd-doctor/outcome")
        step(5, ask("uid", own: "joining the cluster"))
        let removal = step(5).first
        #expect(removal?.reason == .refused && removal?.message.hasSuffix("node: another snapshotter") == true)
    }

    @Test mutating func anOverdueNodeIsAskedFirstAndALaterTaintGetsTheWholeLimit() throws {
        try note(Fixture.node("old"), age: 9000)
        try note(Fixture.node("late", taints: []), age: 9000)
        try note(Fixture.node("late"), age: 9001, at: 1)
        for name in ["old", "late"] { try note(pod: Fixture.pod(on: name)) }
        #expect(step(1).isEmpty)
        #expect(step(180).map(\.node) == ["old"])
        #expect(step(181).map(\.node) == ["late"])
    }

    @Test mutating func readinessDecidesOnlyWhileThePortStaysSilent() throws {
        try note(Fixture.node("a"))
        try note(pod: Fixture.pod(on: "a"))
        #expect(step(30, .unavailable("connect_timeout")).isEmpty)
        try note(pod: Fixture.pod(on: "a", isReady: true), at: 30)
        step(40, .waiting("joining"))
        for second in [41, 54.9] { #expect(step(second, .unavailable("connect_timeout")).isEmpty) }
        #expect(step(55).map(\.reason) == [.podReady])
    }

    @Test mutating func aNodeWithoutAnAgentIsReleasedOnceNoneCanBeComing() throws {
        try note(Fixture.node("a", ready: "False"))
        #expect(step(30).isEmpty, "agents may not tolerate a node that is not ready")
        try note(Fixture.node("a"), at: 30)
        arePodsCurrent = false
        #expect(step(45).isEmpty, "its pod may be unknown")
        arePodsCurrent = true
        #expect(step(54).isEmpty)
        try note(pod: Fixture.pod(on: "other"), at: 54)
        #expect(step(55).isEmpty, "the DaemonSet controller may have a backlog")
        #expect(step(56).map(\.reason) == [.notScheduled])
    }

    @Test mutating func anUninstallerIsNoAgent() throws {
        try note(Fixture.node("a"))
        try note(pod: Fixture.pod(on: "a", metadata: #""annotations":{"chunkd.dev/leaving":"true"},"#))
        #expect(step(10).map(\.reason) == [.notScheduled])
    }

    @Test mutating func anAnswerOfAReplacedNodeDoesNotCount() throws {
        try note(Fixture.node("a", uid: "first"))
        try note(pod: Fixture.pod(on: "a"))
        #expect(taints.actions(pods: pods, arePodsCurrent: true, now: .zero).count == 1)
        try note(Fixture.node("a", uid: "second"), at: 1)
        taints.probed("a", uid: "first", .started, now: .seconds(1))
        #expect(step(2).isEmpty)
    }

    @Test mutating func aLargeScaleUpIsBoundedAndFair() throws {
        for number in 0..<1000 {
            try note(Fixture.node("n\(number)"))
            try note(pod: Fixture.pod(on: "n\(number)"))
        }
        var asked: [String] = []
        for tick in 0..<15 {
            let now = Duration.milliseconds(100 * tick)
            let actions = taints.actions(pods: pods, arePodsCurrent: true, now: now)
            #expect(actions.count <= StartupTaints.maxProbes)
            for case .probe(let node, let uid, _, _) in actions {
                asked.append(node)
                taints.probed(node, uid: uid, .waiting("x"), now: now)
            }
        }
        #expect(asked.count == 1000 && Set(asked).count == 1000)
        #expect(step(180).count == StartupTaints.maxPatches)
    }

    @Test mutating func membersOfRemovedNodesAreAbsent() throws {
        var cluster = ClusterNodes(taints)
        for node in [
            Fixture.node("stays"), Fixture.node("drained", taints: ["ToBeDeletedByClusterAutoscaler"]),
            Fixture.node("deleting", metadata: #""deletionTimestamp":"2026-01-01T00:00:00Z","#),
        ] { cluster.note(try Fixture.decode(node), age: .zero, now: .zero) }
        for node in ["stays", "gone"] { cluster.pods.note(try Fixture.decode(Fixture.pod(on: node)), now: .zero) }
        let members = ["stays", "agent-stays", "drained", "deleting", "gone", "agent-gone"]
        #expect(members.filter { !cluster.isAbsent($0) } == ["stays", "agent-stays"])
    }
}
