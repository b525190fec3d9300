import Installer
import NodePlan
import Testing

@testable import NodeTestSupport

/// A node in memory: files, systemd, and a containerd that starts as the entry point `containerd-config` has it.
final class ModelNode: Machine {
    struct Interruption: Error {}

    let layout: Layout
    let platform: NodePlatform
    let paths: Paths
    var config: ContainerdConfig
    var disk: [String: String] = [:]
    /// What the pod's image has as its programs.
    var version = "new"
    /// The active units, with the version of their programs.
    var active: [String: String] = [:]
    var health = Node.Runtime.Health.up
    var applied: String?
    var change: (inout Node) -> Void = { _ in }
    /// May take the place of a step.
    var beforeStep: (Step) throws -> Continuation? = { _ in nil }
    var afterStart: () -> Void = {}
    var onStep: (Step) -> Void = { _ in }

    /// containerd exits when it is started with chunkd's settings.
    var rejects = false
    var isSnapshotterBroken = false
    var isBusy = false
    var hasContainers = false
    var hasVolumes = false
    /// Images that only overlayfs can serve, and images that only chunksnap can.
    var hasUnadopted = true
    var hasLazy = false
    /// Whether containerd's namespace names chunkd as its default snapshotter.
    var isLabeled = false

    var restarts = 0
    var said: [String] = []
    /// The installer is killed when this many more steps are done.
    var stepsLeft = Int.max

    /// The files of units as systemd has read them.
    var loaded: [String: String] = [:]
    private var instance = 0
    private var mustSettle = false
    private var adoptionFailure: String?
    private var desired: DesiredState

    init(_ layout: Layout) throws {
        self.layout = layout
        platform = try #require(NodePlatform.all.first { $0.unit == layout.unitName })
        config = try layout.config()
        desired = try DesiredState(.install, variables: layout.variables)
        paths = desired.paths
        disk["/var/lib/kubelet/plugins_registry"] = ""
    }

    var settings: ContainerdSettings? { applied.flatMap(ContainerdSettings.init) }
    /// The files that a boot does not make anew.
    var persistent: [String: String] { disk.filter { !$0.key.hasPrefix("/run/") } }
    /// Whether a pod of an image that containerd lists would start.
    var startsPods: Bool {
        guard settings?.isDefault == true else { return health == .up }
        return health == .up && active[Units.snapshotter] != nil && !isSnapshotterBroken && !hasUnadopted
    }

    /// Runs the installer with the README's values and these, and then what it has made systemd start.
    @discardableResult
    func run(_ action: DesiredState.Action = .install, _ variables: [String: String] = [:]) async throws -> Ending {
        let usual = ["CONTAINERD_DEFAULT": "true"]
        let given = usual.merging(layout.variables) { $1 }.merging(variables) { $1 }
        let isInPod = action == .install || action == .prepareImage
        desired = try DesiredState(action, variables: isInPod ? given : try #require(disk[paths.settings]).assignments)
        adoptionFailure = nil
        let ending = try await converge(to: desired)
        if action != .settle { try await settle() }
        return ending
    }

    /// systemd starts the settler again if it is killed.
    func settle() async throws {
        guard mustSettle, disk[Paths.unit(Units.settler)] != nil else { return }
        try await run(.settle)
        mustSettle = false
    }

    func boot(hasPrograms: Bool = true) {
        disk = persistent.filter { file in !layout.volatile.contains { file.key.hasPrefix($0) } }
        (loaded, active, hasContainers) = (disk, [:], false)
        for unit in Units.all where hasPrograms && disk[Paths.enabling(unit)] != nil { start(unit) }
        startContainerd()
    }

    private func start(_ unit: String) {
        let program = unit == Units.lease ? "chunkgate-host" : unit == Units.gate ? "chunkgate" : "chunksnap"
        #expect(loaded[Paths.unit(unit)] != nil, "systemd does not know \(unit)")
        #expect(unit == Units.lease || loaded[Paths.podDropIn(unit)] != nil, "\(unit) lacks its drop-in")
        #expect(disk[paths.program(program)] != nil, "\(unit) lacks its program")
        active[unit] = unit == Units.lease ? "" : disk[paths.program(program)]
    }

    func startContainerd() {
        instance += 1
        (applied, adoptionFailure, health) = (nil, nil, .up)
        mustSettle = loaded[platform.dropIn]?.contains("Wants=\(Units.settler)") == true
        if !hasSettlerFiles { mustSettle = false }
        launchContainerd()
    }

    func observe() async throws -> Node {
        var node = Node()
        let readable =
            desired.paths.observed + [Paths.imageLink(root: node.runtime.root), "/var/lib/kubelet/plugins_registry"]
        node.files = disk.filter { readable.contains($0.key) }
        node.activeUnits = Set(active.keys)
        node.kernel = "6.8.0-1021-gke"
        node.busyStateDirectories = hasContainers ? [desired.stateDirectory] : []
        node.hasVolumes = hasVolumes
        node.release.newPrograms = Set(Paths.programs.filter { disk[paths.program($0)] != version })
        node.release.shipped = Dictionary(uniqueKeysWithValues: Paths.shipped.map { ($0, "[Unit]") })
        node.release.gateOptions = .given("--state-dir \(desired.stateDirectory) --run-dir \(desired.runDirectory)")
        node.release.snapshotOptions = desired.isDefault ? .given("--state-dir \(desired.stateDirectory)") : .disabled
        let unit = unitText
        node.runtime.overridesChunkd = unit.overridesChunkd
        node.runtime.platform = platform
        node.runtime.health = health
        node.runtime.instance = "\(instance)"
        node.runtime.killsContainers = unit.killsContainers
        node.runtime.release = ContainerdRelease(layout.release)
        node.runtime.config = config
        node.runtime.applied = applied
        node.runtime.hasSnapshotter = applied != nil && health == .up
        node.runtime.hasSnapshots = hasContainers
        node.runtime.adoptionFailure = adoptionFailure
        node.runtime.launch = Result { () throws(InstallError) in
            guard platform.embedded != nil else { return try Launch.wrapping(unit) }
            return try Launch.importing(into: config.tree, config: "/data/config.toml", program: "/data/containerd")
        }
        change(&node)
        return node
    }

    func perform(_ step: Step) async throws -> Continuation {
        guard stepsLeft > 0 else { throw Interruption() }
        stepsLeft -= 1
        if let continuation = try beforeStep(step) { return continuation }
        onStep(step)
        switch step {
        case .write(let path, let text), .edit(let path, let text), .link(let path, let text): disk[path] = text
        case .makeDirectory(let path): disk[path] = ""
        case .remove(let paths): disk = disk.filter { file in !paths.contains { (file.key + "/").hasPrefix($0 + "/") } }
        case .installProgram(let name): disk[paths.program(name)] = version
        case .reloadSystemd: loaded = disk
        case .start(let unit), .restart(let unit), .reload(let unit): start(unit)
        case .stop(let unit): active[unit] = nil
        case .stopGate: (active[Units.gate], active[Units.snapshotter]) = (nil, nil)
        case .awaitGate: #expect(active[Units.gate] != nil)
        case .requireQuiet(let forgets) where isBusy:
            if forgets { (hasLazy, isLabeled) = (false, false) }
            return .wait("busy")
        case .restartContainerd(let purpose): return restart(purpose)
        case .recordRejection(let fingerprint): disk[paths.rejected] = fingerprint + "\nthe log"
        case .adopt(let isRequired):
            #expect(health == .up && applied != nil)
            guard isSnapshotterBroken || active[Units.snapshotter] == nil else {
                hasUnadopted = false
                break
            }
            adoptionFailure = isRequired ? "chunksnap does not answer" : nil
            if isRequired { return .planAgain }
        case .reconcile: #expect(health == .up && applied != nil)
        case .labelNamespace: isLabeled = true
        case .forget: (hasLazy, isLabeled) = (false, false)
        case .purge: #expect(!hasContainers && !hasLazy && settings?.isDefault != true)
        case .say(let text): said.append(text)
        case .requireQuiet, .removeIfEmpty, .keepOnOverlayfs, .trustIndexers, .shareSettings, .installMirror,
            .removeMirror, .copyLayers, .planAgain:
            break
        }
        return .next
    }

    private func restart(_ purpose: Step.Purpose) -> Continuation {
        #expect(!isBusy || purpose == .rollback, "containerd is restarted during a pull")
        #expect(!UnitText(layout.unit + [loaded[platform.killModeDropIn] ?? ""]).killsContainers)
        restarts += 1
        startContainerd()
        guard case .trying(let wanted) = purpose else { return .next }
        return health == .up && settings == wanted ? .next : .planAgain
    }
}

extension Ending {
    static let done = Ending.finished(.done)

    var failure: String { if case .finished(.failed(let reason)) = self { reason } else { "" } }
}
