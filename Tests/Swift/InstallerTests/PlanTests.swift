import Installer
import NodePlan
import Testing

@testable import NodeTestSupport

@Suite struct PlanTests {
    private static let off = ["CONTAINERD_DEFAULT": "false"]

    private func installed(_ layout: Layout = .kubeadm, _ variables: [String: String] = [:]) async throws -> ModelNode {
        let node = try ModelNode(layout)
        try #require(try await node.run(.install, variables) == .done)
        node.restarts = 0
        return node
    }

    @Test(arguments: Layout.all) func everyLayoutIsInstalledWithOneRestartAndRemovedWhole(layout: Layout) async throws {
        let node = try ModelNode(layout)
        let before = node.disk
        #expect(try await node.run() == .done)
        #expect(node.restarts == 1 && node.startsPods && node.settings?.isDefault == true)
        #expect(Set(node.active.keys) == [Units.gate, Units.snapshotter, Units.watchdog, Units.lease])
        let (derived, config) = (try Derivation(node.config, #require(node.settings)), node.config)
        #expect(ContainerdConfig(derived.config).hostsPath == node.paths.hosts)
        #expect(
            ContainerdConfig(derived.config).snapshotter == "chunkd" && !ContainerdConfig(derived.config).hasInlineHosts
        )
        #expect(derived.config[["required_plugins"]] == config.tree[["required_plugins"]])

        let installed = node.disk
        #expect(try await node.run() == .done && node.disk == installed && node.restarts == 1)
        node.boot()
        try await node.settle()
        #expect(try await node.run() == .done && node.settings?.isDefault == true)
        #expect(node.restarts == (layout.volatile.isEmpty ? 1 : 2))
        #expect(try await node.run(.remove(byTimer: false)) == .done)
        #expect(node.disk == before && node.active.isEmpty && node.applied == nil && node.startsPods)
    }

    @Test(arguments: [
        (
            Layout.eks,
            #"; exec "$@"' containerd /usr/bin/containerd"#
        ),
        (.minikube, " containerd /usr/bin/containerd $CONTAINERD_OPTIONS --root ${PERSISTENT_DIR}/var/lib/containerd"),
        (.cos, " home-kubernetes-bin.mount home-kubernetes.mount home.mount "),
        (
            .rke2,
            " /var/lib/rancher/rke2/agent/etc/containerd/config-v3.toml.d/zz-chunkd.toml /data/containerd -c /data/config.toml"
        ),
    ])
    func theDropInFitsTheUnit(layout: Layout, line: String) async throws {
        let node = try await installed(layout)
        #expect(node.disk["/etc/systemd/system/\(layout.unitName).d/zz-chunkd.conf"]?.contains(line + "\n") == true)
    }

    @Test func anUnsupportedNodeIsLeftUnchanged() async throws {
        func configured(_ settings: String) throws -> (inout Node) -> Void {
            let config = try Layout(name: "", settings: settings).config()
            return { $0.runtime.config = config }
        }
        let confining = try configured("[RUNTIME]\nenable_selinux = true")
        let cases: [(String, (inout Node) -> Void)] = [
            ("no shell", { $0.defect = "this node has no shell" }),
            ("/opt is read-only", { $0.directoryProblem = "/opt is read-only" }),
            ("Linux 5.12", { $0.kernel = "5.10.240-1.amzn2" }),
            ("host install", { $0.files["/lib/systemd/system/chunkgate.service"] = "" }),
            ("SELinux is enforcing", { ($0.enforcesSELinux, _) = (true, confining(&$0)) }),
            ("CRI-O", { $0.runtime.health = .stopped }),
            ("the kubelet does not use", { $0.runtime.runsPod = false }),
            (
                "1.7 or later",
                { $0.runtime.release = ContainerdRelease("containerd github.com/containerd v1.6.20 abc") }
            ),
            (
                "prefix or quotes",
                {
                    $0.runtime.launch = Result { () throws(InstallError) in
                        try .wrapping(UnitText(["ExecStart=@/bin/c c"]))
                    }
                }
            ),
            ("default snapshotter is soci", try configured("[IMAGES]\nsnapshotter = 'soci'")),
            (
                "uses the snapshotter devmapper",
                try configured("[RUNTIME.containerd.runtimes.kata]\nsnapshotter = 'devmapper'")
            ),
            ("already has a snapshotter", try configured("[proxy_plugins.chunkd]")),
        ]
        for (reason, change) in cases {
            let node = try ModelNode(.kubeadm)
            (node.change, node.stepsLeft) = (change, 0)
            let failure = try await node.run().failure
            #expect(failure.contains(reason) && failure.contains(". Nothing was changed on this node"))
        }
        var old = Layout.k3s
        old.settings = ""
        #expect(try await ModelNode(old).run().failure.contains("upgrade k3s"))
    }

    @Test(arguments: [Node.Release.Options.given("--state-dir /var/lib/chunkd"), .disabled, .invalid])
    func chunksnapNeverHasAnOptionThatItRejects(options: Node.Release.Options) async throws {
        let node = try await installed()
        let (path, program) = (node.paths.snapshotOptions, node.paths.program("chunksnap"))
        let wanted = try #require(node.disk[path])
        node.disk[path] =
            "OPTIONS=--state-dir /var/lib/chunkd --id-maps-skip-submounts --user 64711:64710 --log-format json\n"
        node.version = "next"
        node.change = { ($0.release.snapshotOptions, $0.runtime.release) = (options, ContainerdRelease("v2.1.4")) }
        node.onStep = { [unowned node] in #expect(node.disk[program] != "next" || node.disk[path] == wanted, "\($0)") }
        #expect(try await node.run() == .done && node.active[Units.snapshotter] == "next" && node.disk[path] == wanted)
    }

    @Test(arguments: [true, false]) func onlyAnUninstallShortensTheLease(keepsInstallation: Bool) throws {
        let desired = try DesiredState(
            .install, variables: ["LEAVING": "true", "KEEPS_INSTALLATION": "\(keepsInstallation)"])
        #expect(desired.isLeaving && (desired.leaseSeconds == DesiredState.leavingLeaseSeconds) != keepsInstallation)
    }

    @Test(arguments: [off, ["LEAVING": "true"]])
    func theNamespaceIsLabeledWhileChunkdIsTheDefault(variables: [String: String]) async throws {
        let node = try await installed()
        #expect(node.isLabeled)
        node.isLabeled = false
        #expect(try await node.run() == .done && node.isLabeled, "an upgrade")
        node.isLabeled = false
        node.boot()
        try await node.settle()
        #expect(node.isLabeled, "a boot without containerd's state")
        node.isBusy = true
        #expect(try await node.run(.install, variables) == .waiting("busy") && node.isLabeled)
        node.isBusy = false
        node.afterStart = { [unowned node] in #expect(!node.isLabeled) }
        #expect(try await node.run(.install, variables) == .done && !node.isLabeled)
    }

    @Test func theSettlersRollbackRemovesTheLabel() async throws {
        let node = try await installed()
        node.rejects = true
        node.boot()
        try await node.settle()
        #expect(node.settings == nil && !node.isLabeled)
    }

    @Test func aBusyNodeIsRestartedLater() async throws {
        let node = try ModelNode(.eks)
        (node.isBusy, node.hasLazy) = (true, true)
        for _ in 0..<2 { #expect(try await node.run() == .waiting("busy")) }
        #expect(node.restarts == 0 && !node.hasLazy && node.active[Units.gate] != nil)
        node.isBusy = false
        #expect(try await node.run() == .done && node.restarts == 1 && node.startsPods)
    }

    @Test(arguments: [off, ["LEAVING": "true"]]) func aSwitchThatStillWaitsIsWithdrawn(variables: [String: String])
        async throws
    {
        let node = try ModelNode(.kubeadm)
        node.isBusy = true
        try await node.run()
        #expect(try await node.run(.install, variables) == .done && node.restarts == 0)
        node.boot()
        #expect(node.settings?.isDefault != true && node.disk[node.paths.trial] == nil)
    }

    @Test func rejectedSettingsAreTriedAgainOnlyAfterAChange() async throws {
        let node = try ModelNode(.kubeadm)
        node.rejects = true
        for _ in 0..<2 { #expect(try await node.run().failure.contains("did not accept") && node.restarts == 2) }
        node.hasVolumes = true
        #expect(try await node.run() == .finished(.incomplete), "volumes need the agent")
        node.rejects = false
        node.config = try Layout.eks.config()
        #expect(try await node.run() == .done && node.restarts == 3 && node.disk[node.paths.rejected] == nil)
    }

    @Test func aNodeThatStopsAllowingChunkdForgetsItsLazyImages() async throws {
        let node = try await installed()
        node.config = try Layout(name: "", settings: "[IMAGES]\nsnapshotter = 'native'").config()
        node.hasLazy = true
        node.startContainerd()
        #expect(try await node.run() == .finished(.incomplete) && !node.hasLazy && node.restarts == 0)
    }

    @Test func containerdIsNotRestartedWithoutConsent() async throws {
        let node = try await installed(.kubeadm, Self.off)
        #expect(Set(node.active.keys) == [Units.gate, Units.lease] && node.disk[node.platform.dropIn] == nil)
        #expect(try await node.run(.remove(byTimer: false)) == .done && node.restarts == 0)
    }

    /// As `containerd.register` of 0.5.0 has left it, with pods in the class.
    @Test(arguments: [false, true], [off, [:], ["LEAVING": "true"]])
    func aStoredRuntimeHandlerStaysUntilTheRemoval(wasDefault: Bool, variables: [String: String]) async throws {
        let node = try ModelNode(.kubeadm)
        let before = node.disk
        try await node.run()
        var stored = try #require(node.settings)
        stored.hasClass = true
        stored.isDefault = wasDefault
        node.disk[node.paths.containerd] = stored.text
        if !wasDefault { node.disk[node.paths.wasDefault] = nil }
        node.startContainerd()
        node.hasContainers = true
        node.restarts = 0
        node.version = "newer"

        for _ in 0..<2 { #expect(try await node.run(.install, variables) == .done) }
        #expect(node.settings?.hasClass == true && node.settings?.isDefault == variables.isEmpty && node.startsPods)
        #expect(node.restarts == (wasDefault && variables.isEmpty ? 0 : 1) && node.active[Units.snapshotter] != nil)
        #expect(node.settings?.hostsDirectory == (variables.isEmpty ? node.paths.hosts : ""))
        node.hasContainers = false
        #expect(try await node.run(.remove(byTimer: false)) == .done)
        #expect(node.disk == before && node.applied == nil)
    }

    @Test func whatIsInUseStays() async throws {
        let node = try await installed(.kubeadm, ["CSI": "true"])
        (node.hasContainers, node.hasVolumes, node.hasLazy) = (true, true, true)
        node.change = { $0.leaseAge = 10 }
        #expect(try await node.run(.remove(byTimer: true)) == .finished(.incomplete) && node.restarts == 0)
        node.change = { _ in }
        #expect(try await node.run(.install, Self.off) == .done && node.restarts == 1 && !node.hasLazy)
        #expect(node.disk[node.paths.driverOptions]?.contains("--unmount-only") == true)
        #expect(try await node.run(.remove(byTimer: false)).failure.contains("still in use"))
        #expect(node.settings?.isDefault == false && node.active[Units.snapshotter] != nil)
        node.hasContainers = false
        #expect(try await node.run(.remove(byTimer: true)) == .finished(.incomplete))
        #expect(node.applied == nil && node.active[Units.driver] != nil && node.active[Units.gate] != nil)
    }

    /// The settler gets its turn before the pod's next container.
    @Test func theSettlerKeepsAStartThatThePodHasConfirmed() async throws {
        let node = try ModelNode(.kubeadm)
        node.change = { [unowned node] in node.isSnapshotterBroken = $0.runtime.applied != nil }
        #expect(try await node.run() == .done && node.isSnapshotterBroken)
        (node.change, node.isSnapshotterBroken) = ({ _ in }, false)
        #expect(try await node.run() == .done && node.startsPods && node.restarts == 1)

        // The next start is judged anew.
        node.isSnapshotterBroken = true
        node.startContainerd()
        try await node.settle()
        #expect(node.settings == nil && node.startsPods)
    }

    @Test func aBackOutAsksForNoReboot() async throws {
        func asksForReboot(_ variables: [String: String], _ options: String) async throws -> Bool {
            let node = try ModelNode(.kubeadm)
            let desired = try DesiredState(.install, variables: [:])
            let common: String = "--state-dir \(desired.stateDirectory) --run-dir \(desired.runDirectory)"
            node.change = { $0.release.gateOptions = .given("\(common) --deadline 30s --agent-away-deadline 10m") }
            try await node.run()
            let written: String = try #require(node.disk[node.paths.gateOptions])
            let arguments: [String] = String(written.dropFirst("OPTIONS=".count)).words
            let command: [String] = [node.paths.program("chunkgate")] + arguments
            node.change = { observed in
                observed.gateCommand = command
                observed.release.gateOptions = .given("\(common) \(options)")
            }
            try await node.run(.install, variables)
            return node.said.contains { $0.contains("reboot this node") }
        }
        let shorter: String = "--deadline 30s --agent-away-deadline 2m"
        #expect(try await asksForReboot(Self.off, shorter) == false)
        #expect(try await asksForReboot(["LEAVING": "true"], shorter) == false)
        #expect(try await asksForReboot([:], shorter) == true)
        #expect(try await asksForReboot(Self.off, "--deadline 5s --agent-away-deadline 2m") == true)
    }

    @Test func aGateWithOtherDirectoriesIsReplacedOnlyWhenUnused() async throws {
        let node = try await installed()
        let command = ["/opt/chunkd/bin/chunkgate", "--state-dir", "/data/old"]
        node.change = { ($0.gateCommand, $0.busyStateDirectories) = (command, ["/data/old"]) }
        #expect(try await node.run().failure.contains("run helm uninstall, drain this node"))
        node.change = { $0.gateCommand = command }
        let desired = try DesiredState(.install, variables: [:])
        let actions = Plan(desired, try await node.observe()).steps.map(\.summary).filter { $0.subject == Units.gate }
        #expect(actions.map(\.action) == ["stop", "start"])
    }

    @Test(arguments: [Layout.kubeadm, .gke]) func aNodeImageNeedsNoRestart(layout: Layout) async throws {
        let node = try ModelNode(layout)
        #expect(try await node.run(.prepareImage) == .done && node.active.isEmpty && node.disk == node.persistent)
        node.boot()
        try await node.settle()
        #expect(node.startsPods && node.settings?.isDefault == true && node.active[Units.lease] == nil)
        #expect(try await node.run() == .done && node.restarts == 0 && node.active[Units.lease] != nil)
    }

    @Test func aNewImageVerifierCostsOneRestart() async throws {
        let node = try await installed(.kubeadm)
        node.change = { [unowned node] in $0.runtime.skipsVerifiers = node.restarts == 0 }
        for _ in 0..<2 {
            #expect(try await node.run() == .done && node.restarts == 1)
            #expect(node.startsPods && node.settings?.isDefault == true)
        }
    }

    /// Release 0.2.0 left inline mirrors in place.
    @Test(arguments: [(Layout.kubeadm, 0), (.gke, 1)]) func theShellInstallersNodeIsTakenOver(
        layout: Layout, restarts: Int
    ) async throws {
        let node = try await installed(layout)
        let text =
            "SOCKET=/run/chunkd/snapshotter.sock\nSTATE_DIR=/var/lib/chunkd\nCLASS=false\nDEFAULT=true\nHOSTS_DIR=/opt/chunkd/certs.d\n"
        #expect(node.disk["/opt/chunkd/containerd"] == text)
        node.applied = text
        node.disk["/opt/chunkd/bin/containerd.sh"] = ""
        node.version = "newer"
        #expect(
            try await node.run() == .done && node.restarts == restarts
                && node.disk["/opt/chunkd/bin/containerd.sh"] == nil)
    }

    @Test(arguments: [off, [:]]) func theFirstReleasesLinesAreRemoved(variables: [String: String]) async throws {
        let node = try await installed(.kubeadm, Self.off)
        node.disk[node.paths.mayRestart] = ""
        node.disk[Paths.containerdConfig] =
            "a = 1\n# chunkd replaces: b = 1\nb = 2 # chunkd\n# chunkd: begin\n[c]\n# chunkd: end\n"
        node.change = { [unowned node] in if node.restarts == 0 { $0.runtime.hasSnapshotter = true } }
        #expect(try await node.run(.install, variables) == .done && node.restarts == 1)
        #expect(node.disk[Paths.containerdConfig] == "a = 1\nb = 1\n")
    }

    @Test(arguments: [
        ("HOST_DIR", "/opt"), ("HOST_DIR", "/opt/."), ("HOST_DIR", "/opt/a b"), ("STATE_DIR", "/var/../etc"),
        ("RUN_DIR", "run/chunkd"), ("RUN_DIR", "/run/chunkd/"), ("AGENT_USER", "1"), ("AGENT_USER", "1:"),
        ("LEASE_SECONDS", "-1"), ("CONTAINERD_DEFAULT", "yes"),
    ])
    func invalidVariablesAreNamed(name: String, value: String) {
        let error = #expect(throws: InstallError.self) { try DesiredState(.install, variables: [name: value]) }
        #expect(error?.description.hasPrefix("\(name)=\(value): ") == true)
    }
}
