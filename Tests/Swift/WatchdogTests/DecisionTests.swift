import Containerd
import SwiftProtobuf
import Testing

@testable import Watchdog

@Suite("What the watchdog decides") struct DecisionTests {
    @Test("a mirror is bypassed after three seconds of silence, and used again with its first response")
    func silence() {
        var watch = MirrorWatch()
        watch.observe(.waiting, now: .seconds(0))
        #expect(watch.isBypassed == nil && !watch.endsConnections)
        watch.observe(.answered, now: .seconds(1))
        for time in [10.0, 12.9] { watch.observe(.waiting, now: .seconds(time)) }
        #expect(watch.isBypassed == false && !watch.endsConnections && watch.pause == .zero)
        watch.observe(.waiting, now: .seconds(13))
        #expect(watch.isBypassed == true && watch.endsConnections)
        watch.observe(.answered, now: .seconds(20))
        #expect(watch.isBypassed == false && !watch.endsConnections && watch.pause == MirrorWatch.longPause)
    }

    @Test("slow responses do not add up to silence")
    func slow() {
        var watch = MirrorWatch()
        for start in stride(from: 0, to: 30, by: 3) {
            for time in [start, start + 2] { watch.observe(.waiting, now: .seconds(time)) }
            #expect(watch.isBypassed != true)
            watch.observe(.answered, now: .seconds(start + 2))
        }
    }

    @Test("a port that is not the agent's is bypassed at once, until the agent has responded there")
    func notOurs() {
        var watch = MirrorWatch()
        watch.observe(.answered, now: .seconds(0))
        watch.observe(.closed, now: .seconds(1))
        #expect(watch.isBypassed == true && !watch.endsConnections)
        watch.observe(.foreign, now: .seconds(2))
        #expect(watch.isBypassed == true && watch.endsConnections)
        watch.observe(.waiting, now: .seconds(3))
        #expect(watch.isBypassed == true)
    }

    @Test("an agent is absent after three minutes without any response")
    func absence() {
        var watch = AgentWatch(limit: AgentWatch.defaultLimit)
        let steps: [(Int, Bool, AgentWatch.Condition)] = [
            (1000, false, .unavailable), (1179, false, .unavailable), (1180, true, .present),
            (1181, false, .unavailable),
            (1360, false, .unavailable), (1361, false, .absent), (9000, false, .absent), (9001, true, .present),
        ]
        for (time, hasAnswered, expected) in steps {
            watch.observe(hasAnswered: hasAnswered, now: .seconds(time))
            #expect(watch.condition == expected, "\(time)")
        }
    }

    @Test("only incomplete images that no container can run on are forgotten")
    func removalPlan() {
        let plan = RemovalPlan(
            tops: ["unused": "U", "alias": "U", "used": "R", "base": "B", "stopped": "S", "complete": "C"],
            containers: [
                .init(snapshot: "r1", mayRun: true), .init(snapshot: "r2", mayRun: false),
                .init(snapshot: "s1", mayRun: false), .init(snapshot: "c1", mayRun: false),
                .init(snapshot: "gone", mayRun: false),
            ], parents: ["r1": "R", "r2": "R", "R": "B", "B": "", "s1": "S", "c1": "C"],
            incomplete: ["U", "R", "B", "S"])
        #expect(plan == RemovalPlan(images: ["alias", "stopped", "unused"], snapshots: ["s1"]))
    }

    @Test("only temporary leases of an earlier containerd are released")
    func leases() {
        func isLeftover(_ id: String, at time: Int64 = 99, _ labels: [String] = [ContainerdClient.expiryLabel]) -> Bool
        {
            var lease = WireLease()
            lease.id = id
            lease.createdAt.seconds = time
            for label in labels { lease.labels[label] = "" }
            return KilledPulls.isLeftover(lease, started: 100)
        }
        #expect(isLeftover("482910443-x_Qe") && isLeftover("7--a-b"))
        #expect(!isLeftover("482910443-x_Qe", at: 100))
        #expect(!isLeftover("482910443-x_Qe", []) && !isLeftover("1-abcd", [ContainerdClient.expiryLabel, "other"]))
        for id in ["chunkwatch", "build-abcd", "1-abcde", ""] { #expect(!isLeftover(id), "\(id)") }
    }
}
