import ChunkCore
import ControlAPI
import HTTPServing
import LinuxSystem
import NIOPosix
import OCISpec
import Synchronization
import Telemetry
import TestSupport
import Testing

@testable import ChartPrograms
@testable import IssuerTestSupport

@Suite(.timeLimit(.minutes(2))) struct PullEventsTests {
    private static let agent = PodEnvironment(variables: ["POD_UID": "agent-uid"])

    private static func event(
        image: String = "r.example/app:1", message: String? = nil, pod: String = "web", node: String = "a",
        namespace: String = "team", component: String = "kubelet"
    ) -> String {
        let text: String = message ?? #"Successfully pulled image \"\#(image)\" in 3s (1m3s including waiting)"#
        return """
            {"metadata":{"namespace":"team","uid":"event-\(pod)"},"message":"\(text)",\
            "source":{"component":"\(component)","host":"\(node)"},"involvedObject":{"kind":"Pod",\
            "namespace":"\(namespace)","name":"\(pod)","uid":"uid-\(pod)","fieldPath":"spec.containers{app}"}}
            """
    }

    private static func pull(
        _ reference: String = "r.example/app:1", _ method: RecentPull.Method = .full, at time: Double = 987
    ) throws -> RecentPull {
        var pull = RecentPull(
            reference: reference, manifestDigest: try #require(Digest(hex: String(repeating: "a", count: 64))),
            method: method, unixSeconds: time)
        (pull.reason, pull.seconds, pull.peerBytes, pull.originBytes) = ("no_index", 2.5, 30 << 20, 10 << 20)
        return pull
    }

    /// The agent's status for a kubelet's pull that ran from 987 to 990.
    private func status(of image: String, _ pulls: [RecentPull], podUID: String = "agent-uid") throws -> Int {
        let pull: KubeletPull = try #require(KubeletPull(try Fixture.decode(Self.event(image: image))))
        let query: String = PullQuery(pull, secondsAgo: 10, podUID: podUID).text
        #expect(!query.contains("example"), "names travel unencrypted")
        return PullQuery.answer(query[...], from: PullFacts(pulls: pulls), pod: Self.agent, unixSeconds: 1000).status
    }

    /// - Parameter waits: what the agent reports of the image's reads at each question, in seconds.
    @Test(arguments: [([0], nil), ([2, 4], nil), ([0, 0, 9, 18], "waited 18 s")] as [([Double], String?)])
    func aPodGetsAnEventFromTheAgentOfItsOwnNode(waits: [Double], warning: String?) async throws {
        let questions = Mutex(0)
        let page: TelemetryServer.Page = { query in
            questions.withLock { number in
                var pull: RecentPull? = try? Self.pull()
                pull?.readWaitSeconds = waits[min(number, waits.count - 1)]
                pull?.readWaitSource = "origin"
                let answer = PullQuery.answer(
                    query, from: PullFacts(pulls: [pull].compactMap(\.self)), pod: Self.agent, unixSeconds: 990)
                if answer.status == 200 { number += 1 }
                return answer
            }
        }
        try await withController(page) { cluster, controller in
            cluster.set("\(KubeletEvent.path)/1", Self.event(pod: "elsewhere", node: "b"))
            cluster.set("\(KubeletEvent.path)/2", Self.event(image: "r.example/other:1", pod: "unknown"))
            cluster.set("\(KubeletEvent.path)/3", #"{"metadata":{}}"#)
            cluster.set("\(KubeletEvent.path)/4", Self.event())
            let outcomes: MetricFamily<Counter> = controller.metrics.podEvents
            let count: Int = warning == nil ? 1 : 2
            try #require(await eventually { outcomes["created"].value == count && outcomes["unknown"].value == 2 })
            try #require(await eventually { questions.withLock { $0 } >= 5 })
            if let warning {
                for part in ["uid-web", "Warning", "ChunkdSlowReads", "\(warning) for data from the registry"] {
                    #expect(cluster.writes.last?.contains(part) == true, "\(cluster.writes)")
                }
            }
            let write: String = try #require(cluster.writes.first)
            #expect(cluster.writes.count == count && write.hasPrefix("POST /api/v1/namespaces/team/events "))
            for part in ["uid-web", "spec.containers{app}", "ChunkdPulledInFull", "no lazy index", "75% of the 40 MiB"]
            {
                #expect(write.contains(part), "\(write)")
            }
        }
    }

    private func withController(
        _ page: @escaping TelemetryServer.Page, _ body: (FakeCluster, Controller) async throws -> Void
    ) async throws {
        let cluster = FakeCluster()
        let api = try await FakeAPIServer(cluster: cluster)
        let agent = try await TelemetryServer.start(
            host: "127.0.0.1", port: 0, group: MultiThreadedEventLoopGroup.singleton, registry: MetricsRegistry(),
            pages: [PullQuery.path: page], readiness: { .ready })
        cluster.set("\(FakeCluster.pods)/agent-a", Fixture.pod(on: "a", metadata: #""uid":"agent-uid","#))
        cluster.set("\(KubeletEvent.path)/0", Self.event(pod: "before"))
        let variables = [
            "NAMESPACE": "chunkd", "AGENT_SELECTOR": "a=b", "AGENT_PORT": "\(agent.port)", "TIMEOUT_SECONDS": "600",
            "POD_EVENTS": "true",
        ]
        let controller = try Controller(
            PodEnvironment(variables: variables.merging(api.environment) { $1 }),
            serviceAccountDirectory: api.directory.path, eventDelay: .zero, logger: IssuerRig.logger)
        let task = Task { try await controller.run(address: nil) }
        defer { task.cancel() }
        try #require(
            await eventually {
                cluster.state.withLock { $0.watched.isSuperset(of: [KubeletEvent.path, FakeCluster.pods]) }
            })
        try await body(cluster, controller)
        task.cancel()
        try await task.value
        await agent.stop()
        await api.server.stop()
    }

    /// The one Event that a pod gets after this Event of its kubelet.
    private func expectEvent(after event: String, from facts: PullFacts, containing parts: [String]) async throws {
        let page: TelemetryServer.Page = { PullQuery.answer($0, from: facts, pod: Self.agent, unixSeconds: 990) }
        try await withController(page) { cluster, controller in
            cluster.set("\(KubeletEvent.path)/1", event)
            try #require(await eventually { controller.metrics.podEvents["created"].value > 0 })
            #expect(cluster.writes.count == 1)
            for part in parts { #expect(cluster.writes[0].contains(part), "\(cluster.writes)") }
        }
    }

    @Test func aPullThatDownloadedNothingWarnsOfAnUnavailableRegistry() async throws {
        let fallbacks = [7500, 60].map { PullFacts.Fallback("r.example/app:1", age: .seconds($0), unixSeconds: 988) }
        try await expectEvent(
            after: Self.event(), from: PullFacts(fallbacks: fallbacks),
            containing: ["uid-web", "Warning", "ChunkdRegistryUnavailable", "was unavailable", "from 2 h ago"])
    }

    @Test func aPodWhoseImageWasPresentHearsOfItsVolumes() async throws {
        let volumes = try ["uid-web", "uid-other"].map { PullFacts.Volume(try Self.pull($0, .lazy), bytes: 86 << 20) }
        try await expectEvent(
            after: Self.event(message: "Container image already present on machine"), from: PullFacts(volumes: volumes),
            containing: ["uid-web", "ChunkdVolumeMounted", "A volume of 86 MiB was mounted lazily in 2.5 s", "75% of"])
    }

    @Test func onlyThePullsOwnFallbackCounts() throws {
        let pull = try #require(KubeletPull(try Fixture.decode(Self.event())))
        let query = PullQuery(pull, secondsAgo: 10, podUID: "agent-uid").text
        func warns(_ reference: String, at time: Double = 988, _ pulls: [RecentPull] = []) -> Bool {
            let facts = PullFacts(pulls: pulls, fallbacks: [.init(reference, age: .seconds(5), unixSeconds: time)])
            let answer = PullQuery.answer(query[...], from: facts, pod: Self.agent, unixSeconds: 1000)
            return PullSummary(answer: Array(answer.text.utf8))?.fallbackAge != nil
        }
        #expect(warns("r.example/app:1") && !warns("r.example/app:2"))
        #expect(!warns("r.example/app:1", at: 900) && !warns("r.example/app:1", at: 995), "those of other pods")
        let mirrored = try Self.pull("r.example/app", .mirror)
        let manifest = "r.example/app@\(mirrored.manifestDigest)"
        #expect(warns(manifest, [mirrored]) && !warns(manifest), "the registry may have resolved the tag")
    }

    @Test func onlyAKubeletsPullInItsOwnNamespaceCounts() throws {
        let others: [String] = [
            Self.event(message: #"Container image \"r.example/app:1\" already present on machine"#),
            Self.event(namespace: "victim"), Self.event(component: "other"), Self.event(image: "not an image"),
            Self.event(pod: String(repeating: "a", count: KubeletPull.maxTextBytes + 1)),
        ]
        for text in others { #expect(KubeletPull(try Fixture.decode(text)) == nil, "\(text)") }
        let durations: [Substring] = ["1m2.5s", "500ms", "0s", "", "5", "s", "25h"]
        #expect(durations.map(KubeletPull.seconds(in:)) == [62.5, 0.5, 0, nil, nil, nil, nil])
    }

    @Test func replicasGiveAnEventTheSameName() throws {
        struct Named: Decodable { let metadata: [String: String] }
        let names: [String?] = try ["web", "web", "other"].map { pod in
            let pull: KubeletPull = try #require(KubeletPull(try Fixture.decode(Self.event(pod: pod))))
            let event: [UInt8] = try pull.event(PullSummary(try Self.pull()), at: "")
            return (try Fixture.decode(String(decoding: event, as: UTF8.self)) as Named).metadata["name"]
        }
        #expect(names[0] == names[1] && names[0] != names[2])
    }

    @Test func theAgentAnswersOnlyForThatPull() throws {
        let (image, digest) = ("r.example/app:1", "@sha256:" + String(repeating: "b", count: 64))
        #expect(try status(of: image, [Self.pull()]) == 200)
        #expect(try status(of: image, [Self.pull()], podUID: "guess") == 403)
        #expect(try status(of: "r.example/app:2", [Self.pull()]) == 404)
        #expect(try status(of: image, [Self.pull(at: 900), Self.pull(at: 995)]) == 404, "those of other pods")
        #expect(try status(of: "nginx", [Self.pull("docker.io/library/nginx:latest")]) == 200)
        #expect(try status(of: image + digest, [Self.pull("r.example/app" + digest)]) == 200)
        let mirrored: RecentPull = try Self.pull("r.example/app", .mirror)
        #expect(try status(of: image, [mirrored]) == 200)
        #expect(try status(of: image, [mirrored, mirrored]) == 404, "either may be another tag")
    }

    @Test func noTextOfAnAgentReachesTheMessage() throws {
        func message(_ fields: String) throws -> String? {
            let answer: String = #"{\#(fields),"peerBytes":\#(UInt64.max),"originBytes":\#(UInt64.max)}"#
            return PullSummary(answer: Array(answer.utf8))?.message(about: try Reference("r.example/app:1"))
        }
        for method in ["lazy", "full", "containerd", "mirror"] {
            #expect(try message(#""method":"\#(method)","reason":"secret""#)?.contains("secret") == false)
        }
        #expect(try message(#""method":"secret""#) == nil)
        #expect(try message(#""method":"lazy","seconds":1e300"#) == nil)
        #expect(try message(#""method":"lazy","readWaitSeconds":1e300"#) == nil)
        #expect(try message(#""method":"lazy","delaySeconds":30"#)?.contains("spent 30 s on data") == true)
        #expect(
            PullSummary(try Self.pull("r.example/app:1", .lazy)).message(about: try Reference("r.example/app:1"))
                == "Image \"r.example/app:1\" was pulled lazily in 2.5 s, so its files are downloaded when they are "
                + "read. Other nodes supplied 75% of the 40 MiB downloaded so far.")
    }

    @Test func aNamespaceCannotUseUpTheBudget() {
        var budget = EventBudget()
        let first: Int = (0..<5000).count { _ in budget.admit("busy", now: .zero) }
        #expect(first == EventBudget.perNamespace)
        let rest: Int = (0..<5000).count { budget.admit("team-\($0)", now: .seconds(1)) }
        #expect(rest == EventBudget.perPeriod - EventBudget.perNamespace)
        let isAdmittedLater: Bool = budget.admit("busy", now: EventBudget.period)
        #expect(isAdmittedLater)
    }
}
