import ChunkCore
import LinuxSystem
import PeerNetwork
import PeerTestSupport
import Synchronization
import TestSupport
import Testing

@testable import ChartPrograms
@testable import IssuerTestSupport
@testable import PKI

@Suite(.serialized, .timeLimit(.minutes(2))) struct ChartProgramTests {
    private final class Output: Sendable {
        private let lines = Mutex("")

        var text: String { lines.withLock { $0 } }
        func say(_ line: String) { lines.withLock { $0 += line + "\n" } }
    }

    private static let daemonSet = "/apis/apps/v1/namespaces/chunkd/daemonsets/chunkd"

    private let cluster = FakeCluster()
    private let output = Output()
    private let root: TemporaryDirectory
    private let api: FakeAPIServer

    init() async throws {
        root = try TemporaryDirectory()
        api = try await FakeAPIServer(cluster: cluster)
        let path = root.path
        let account = path + "/var/run/secrets/kubernetes.io"
        let folders = ["run/zone", "run/labels", "etc/chunkd/preheat", "etc/chunkd/node", "etc/chunkd/tls", "tmp"]
        _ = try await blocking { [source = api.directory.path] in
            for folder in folders { _ = try Command.run("mkdir", "-p", account, "\(path)/\(folder)") }
            return try Command.run("ln", "-s", source, account + "/serviceaccount")
        }
    }

    private func pod(_ variables: [String: String]) -> PodEnvironment {
        PodEnvironment(variables: variables.merging(api.environment) { $1 }, root: root.path)
    }

    private func hook(_ variables: [String: String]) throws -> ChartHook {
        try ChartHook(pod(variables.merging(["NAMESPACE": "chunkd", "DAEMONSET": "chunkd"]) { $1 }), say: output.say)
    }

    /// The agents' DaemonSet wants a pod on `a`, and on `down`, which is not ready.
    private func addAgents() {
        cluster.set(
            Self.daemonSet,
            """
            {"metadata":{"name":"chunkd","generation":1,"creationTimestamp":"2027-01-01T12:00:00Z"},
            "spec":{"selector":{"matchLabels":{"a":"b"}}},
            "status":{"observedGeneration":1,"desiredNumberScheduled":2}}
            """)
        cluster.set("\(KubernetesNode.path)/a", Fixture.node("a"))
        cluster.set("\(KubernetesNode.path)/down", Fixture.node("down", taints: [], ready: "Unknown"))
        for node in ["a", "down"] { cluster.set("\(FakeCluster.pods)/\(node)", Fixture.pod(on: node)) }
    }

    @Test func aNodeWhoseNetworkAndLabelComeLateLearnsItsZone() async throws {
        cluster.state.withLock { $0.isDown = true }
        cluster.set("\(KubernetesNode.path)/a", Fixture.node("a"))
        let pod = pod(["NODE": "a", "LABEL": "zone"])
        let reader = try LabelReader(pod, say: output.say)
        let task = Task { try await reader.follow() }
        defer { task.cancel() }
        try #require(await eventually { output.text.contains("503") })
        let reads = cluster.state.withLock { state in
            state.isDown = false
            return state.reads
        }
        try #require(await eventually { cluster.state.withLock { $0.reads } > reads })
        cluster.set(
            "\(KubernetesNode.path)/a", Fixture.node("a", metadata: #""labels":{"zone":"eu-1a","pool":"gpu"},"#))
        #expect(await eventually { pod.zone == "eu-1a" })
        #expect(pod.text(of: "/run/labels/labels") == nil)
        try pod.write("- {image: r.example/a, nodeSelector: {pool: gpu}}", to: "/etc/chunkd/preheat/images.yaml")
        #expect(await eventually { pod.text(of: "/run/labels/labels") == "pool=gpu\nzone=eu-1a" })
        try pod.write("[]", to: "/etc/chunkd/preheat/images.yaml")
        #expect(await eventually { pod.text(of: "/run/labels/labels") == nil })
    }

    @Test func aMirrorLearnsOfTheImagesFromBeforeItsPod() async throws {
        let images = #"[{"names":["r.example/a@sha256:1","r.example/a:1"]},{"names":null}]"#
        let info = #"{"containerRuntimeVersion":"containerd://2.1.4"}"#
        cluster.set(
            "\(KubernetesNode.path)/a", #"{"metadata":{"name":"a"},"status":{"images":\#(images),"nodeInfo":\#(info)}}"#
        )
        let pod = pod(["NODE": "a", "CONTAINERD_IMAGES": "/run/labels/images"])
        let reader = try LabelReader(pod, say: output.say)
        let task = Task { try await reader.follow() }
        defer { task.cancel() }
        #expect(await eventually { pod.text(of: "/run/labels/images") == "r.example/a sha256:1" })
        #expect(pod.text(of: "/run/labels/runtime") == "containerd://2.1.4")
    }

    @Test(arguments: ["system", "other"])
    func aMirrorLearnsWhetherItIsInTheHoldersPool(pool: String) async throws {
        cluster.set("\(KubernetesNode.path)/a", Fixture.node("a", metadata: #""labels":{"pool":"\#(pool)"},"#))
        let pod = pod(["NODE": "a", "HOLDER_LABEL": "pool", "HOLDER_VALUES": "stable,system"])
        try pod.write("pool=stable", to: PodEnvironment.holderLabelFile)
        let reader = try LabelReader(pod, say: output.say)
        let task = Task { try await reader.follow() }
        defer { task.cancel() }
        #expect(await eventually { pod.unusedHolderLabel == (pool == "system" ? "pool=system" : nil) })
    }

    @Test(arguments: [("120", 120), ("0", 0), ("", 30), ("-1", 30), ("99999999999", 30)])
    func theGracePeriodComesFromTheChart(text: String, seconds: Int) {
        #expect(pod(["GRACE_SECONDS": text]).gracePeriod == .seconds(seconds))
    }

    @Test func aNodeWithoutAZoneAsksRarely() {
        let pauses = [0, 80, 86_400].map {
            LabelReader.pause(age: .seconds($0), hasFailed: false, lacksZone: true, selectsNodes: false)
        }
        #expect(pauses == [.seconds(1), .seconds(10), .seconds(600)])
        #expect(
            LabelReader.pause(age: .seconds(900), hasFailed: true, lacksZone: true, selectsNodes: false) == .seconds(15)
        )
    }

    @Test func anUpgradeChecksTheSettingsAndWaitsForReadyNodes() async throws {
        addAgents()
        let error = await #expect(throws: ProgramError.self) {
            try await hook(["CONFIGURATION": "quot: 1"]).run(["pulled"])
        }
        #expect(error?.exitStatus == 2)
        let valid = try hook(["CONFIGURATION": "{}"])
        let task = Task { try await valid.run(["pulled"]) }
        defer { task.cancel() }
        try #require(await eventually { output.text.contains("waiting for 1 nodes to pull the image: a") })
        let pulled = #""containerStatuses":[{"name":"pull","imageID":"sha256:1"}],"#
        cluster.set("\(FakeCluster.pods)/a", Fixture.pod(on: "a", status: pulled))
        try await task.value
        let result = "the agents can be replaced: the settings are valid, and all nodes have the image, except down"
        #expect(output.text.hasSuffix("skipped, not ready: down\n\(result)\n") && cluster.writes.isEmpty)
    }

    @Test(arguments: ["0.4.0", previousRelease, chunkdVersion])
    func anUpgradeFromAnOlderReleaseThanThePreviousChangesNothing(version: String) async throws {
        addAgents()
        cluster.set("\(FakeCluster.pods)/a", Fixture.pod(on: "a", status: #""phase":"Failed","#))
        cluster.set(
            Self.daemonSet + "-agents",
            """
            {"metadata":{"name":"chunkd-agents","labels":{"app.kubernetes.io/version":"\(version)"}},
            "spec":{"selector":{"matchLabels":{}}}}
            """)
        let hook = try hook(["CONFIGURATION": "{}", "AGENTS": "chunkd-agents"])
        guard version == "0.4.0" else { return try await hook.run(["pulled"]) }
        let error = await #expect(throws: ProgramError.self) { try await hook.run(["pulled"]) }
        #expect(error?.exitStatus == 2 && error?.description.contains("to \(previousRelease) first") == true)
        #expect(cluster.writes.isEmpty)
    }

    @Test func aRollbackSkipsASickNodeAndTakesBackAnUninstall() async throws {
        addAgents()
        cluster.set("\(FakeCluster.pods)/a", Fixture.pod(on: "a", status: #""phase":"Failed","#))
        cluster.set(
            Self.daemonSet + "-agents",
            """
            {"metadata":{"name":"chunkd-agents","managedFields":[{"manager":"helm"},{"manager":"chunkd"}]},
            "spec":{"selector":{"matchLabels":{}},"template":{"metadata":{"annotations":{"chunkd.dev/leaving":"true"}}}}}
            """)
        try await hook(["CONFIGURATION": "{}", "AGENTS": "chunkd-agents absent"]).run(["pulled"])
        #expect(output.text.contains("as under disk pressure: a\n"))
        let wanted = ["jobs/chunkd-agents-leave", #"sick-nodes": "2""#, #""$patch": "delete""#, "managedFields/1"]
        #expect(cluster.writes.elementsEqual(wanted) { $0.contains($1) }, "\(cluster.writes)")
    }

    @Test func aHookDeletesItsTwinThatCannotStart() async throws {
        addAgents()
        cluster.set("\(FakeCluster.pods)/twin", #"{"metadata":{"name":"twin"},"status":{"phase":"Pending"}}"#)
        try await hook(["JOB": "chunkd-unblock"]).run(["unblock"])
        #expect(cluster.writes.isEmpty)
        try await hook(["JOB": "chunkd-unblock", "POD": "own", "JOB_COMPLETION_INDEX": "0"]).run(["unblock"])
        #expect(cluster.writes.elementsEqual(["pods/twin"]) { $0.contains($1) }, "\(cluster.writes)")
    }

    @Test func aChangedTagFallbackMakesTheKubeletsUpdateTheAgentsFiles() async throws {
        addAgents()
        try await hook(["TAG_FALLBACK": "0"]).run(["unblock"])
        #expect(cluster.writes.isEmpty)
        cluster.set("\(FakeCluster.pods)/old", #"{"metadata":{"name":"old"}}"#)
        cluster.set(
            "\(FakeCluster.pods)/new", #"{"metadata":{"name":"new","annotations":{"chunkd.dev/tag-fallback":"24h"}}}"#)
        try await hook(["TAG_FALLBACK": "24h"]).run(["unblock"])
        #expect(cluster.writes.contains { $0.contains("pods/old") && $0.contains(#"tag-fallback":"24h""#) })
        #expect(!cluster.writes.contains { $0.contains("pods/new") }, "\(cluster.writes)")
    }

    @Test func aJobWithoutASuccessPolicyDoesNotReplaceTheTwin() async throws {
        addAgents()
        let unblocker = try hook(["JOB": "chunkd-unblock", "POD": "own"])
        try await unblocker.run(["unblock"])
        #expect(cluster.writes.isEmpty)
        cluster.set("\(FakeCluster.pods)/twin", #"{"metadata":{"name":"twin"},"status":{"phase":"Pending"}}"#)
        try await unblocker.run(["unblock"])
        let wanted = [#"jobs/chunkd-unblock {"spec":{"parallelism":1}}"#, "pods/twin"]
        #expect(cluster.writes.elementsEqual(wanted) { $0.contains($1) }, "\(cluster.writes)")
    }

    @Test func anUninstallWaitsForTheNodesAndSaysWhatToDoAboutTheTaint() async throws {
        addAgents()
        try await hook(["ONLY_HELM_RELEASE": "true"]).run(["leave"])
        #expect(output.text.contains("no uninstall") && cluster.writes.isEmpty)
        let uninstaller = try hook(["STARTUP_TAINTS": Fixture.taint])
        let task = Task { try await uninstaller.run(["leave"]) }
        defer { task.cancel() }
        try #require(await eventually { output.text.contains("waiting for 1 nodes to complete") })
        #expect(cluster.writes.count == 6 && cluster.writes[5].hasPrefix("PATCH \(Self.daemonSet) "))
        let left = Fixture.pod(
            on: "a", metadata: #""annotations":{"chunkd.dev/leaving":"true"},"#,
            status: #""containerStatuses":[{"name":"gate","ready":true}],"#)
        cluster.set("\(FakeCluster.pods)/a", left)
        try await task.value
        #expect(cluster.writes.count { $0.hasPrefix("DELETE") } == 5, "a later one could hit a rollback's hook")
        #expect(output.text.contains("\(Fixture.taint) from your node pools") && output.text.contains("KEY-: a\n"))
        #expect(output.text.split(separator: "\n").last?.hasPrefix("chunkd can be uninstalled: no node needs") == true)
    }

    @Test func theUninstallerOfAnEarlierInstallationChangesNothing() async throws {
        cluster.set(
            Self.daemonSet,
            """
            {"metadata":{"name":"chunkd","creationTimestamp":"2027-01-01T12:00:01Z"},
            "spec":{"selector":{"matchLabels":{"a":"b"}}},"status":{"desiredNumberScheduled":0}}
            """)
        cluster.set(
            "/apis/batch/v1/namespaces/chunkd/jobs/chunkd-leave",
            #"{"metadata":{"name":"chunkd-leave","creationTimestamp":"2027-01-01T12:00:00Z"}}"#)
        let task = Task { try await hook([:]).run(["leave"]) }
        defer { task.cancel() }
        try #require(await eventually { output.text.contains("changes nothing") || !cluster.writes.isEmpty })
        #expect(output.text.contains("earlier installation") && cluster.writes.isEmpty, "\(cluster.writes)")
    }

    @Test func theAgentGetsThePodsAddressesAndTheNodesSettings() throws {
        var variables = [
            "POD_IP": "fd00::1", "LISTEN_PORT": "4710", "ADVERTISE_PORT": "4710", "SEED_SERVICE": "my.chunkd-seed",
            "SSL_CERT_FILE": "/etc/ssl/certs/ca-certificates.crt",
        ]
        #expect(throws: ProgramError.self) { try AgentStart(pod: pod(variables)).variables() }
        variables["MY_CHUNKD_SEED_PORT"] = "tcp://[fd79::5]:4710"
        try pod([:]).write("CA", to: "/etc/chunkd/node/ca-certificates.crt")
        try pod([:]).write("HTTPS_PROXY=http://p/?a=b\nno_proxy=x\nPATH=/\n", to: "/etc/chunkd/node/proxy")
        try pod([:]).write("eu-1a\n", to: PodEnvironment.zoneFile)
        #expect(
            try AgentStart(pod: pod(variables)).variables() == [
                "CHUNKD_CLUSTER_SEEDS": "[fd79::5]:4710", "CHUNKD_CLUSTER_LISTEN": "[::]:4710",
                "CHUNKD_CLUSTER_ADVERTISE": "[fd00::1]:4710", "CHUNKD_CLUSTER_ZONE": "eu-1a",
                "SSL_CERT_FILE": "/etc/chunkd/node/ca-certificates.crt", "HTTPS_PROXY": "http://p/?a=b",
                "no_proxy": "x",
            ])
        variables["http_proxy"] = "http://own"
        #expect(try AgentStart(pod: pod(variables)).variables()["HTTPS_PROXY"] == nil)
    }

    @Test(arguments: [
        ("pause:3", "docker.io/library/pause"), ("rancher/mirrored-pause:3.6", "docker.io/rancher/mirrored-pause"),
        ("localhost/kubernetes/pause", "localhost/kubernetes/pause"), ("r:5000/pause:1", "r:5000/pause"),
        (
            "eu-artifactregistry.gcr.io/gke-release/gke-release/pause:3.8@sha256:" + String(repeating: "0", count: 64),
            "eu-artifactregistry.gcr.io/gke-release/gke-release/pause,eu-artifactregistry.gcr.io/gke-release/*"
        ),
    ])
    func theSandboxImageIsUnpacked(image: String, added: String) throws {
        let pod = pod(["POD_IP": "10.0.0.1", "UNPACKED": "gke.gcr.io/*"])
        try pod.write(image + "\n", to: "/etc/chunkd/node/sandbox-image")
        #expect(try AgentStart(pod: pod).variables()["CHUNKD_SNAPSHOTTER_UNPACKED"] == "gke.gcr.io/*," + added)
    }

    @Test func theAgentStartsWithUnreadableFilesAndReportsThem() throws {
        let before: UInt64 = ToleratedErrors.count
        let pod = PodEnvironment(variables: ["POD_IP": "10.0.0.1"], root: "/dev/null")
        #expect(try AgentStart(pod: pod).variables().isEmpty)
        #expect(ToleratedErrors.count > before)
    }

    @Test func aGeneratedCertificateIsAccepted() throws {
        let domain = try IssuerRig.trustDomain()
        _ = try DevelopmentAuthority.create(
            directory: root.path + "/run/authority", trustDomain: domain, validity: .days(2))
        try NodeCertificate.issue(in: pod(["NODE": "a", "TRUST_DOMAIN": "\(domain)", "DAYS": "1"]))
        let tls = root.path + "/etc/chunkd/tls"
        let files = IdentityFiles(bundle: tls + "/ca.crt", certificate: tls + "/tls.crt", key: tls + "/tls.key")
        #expect(try IdentityStore(files: files, trustDomain: domain).require().name.text == "a")
    }

    @Test func theTestReadsMounts() {
        #expect(ChartTest.isOnChunkd(mounts: "overlay / overlay rw,upperdir=/var/lib/chunkd/gate/snapshots/1/fs 0 0"))
        #expect(!ChartTest.isOnChunkd(mounts: "overlay / overlay rw,lowerdir=/gate/snapshots/1,upperdir=/c/1/fs 0 0"))
    }
}
