internal import ChunkCore
internal import Concurrency
internal import Containerd
internal import Foundation
internal import LinuxSystem
internal import NodePlan

/// The real node: it is read, and the steps of plans are performed on it.
final class HostMachine: Machine {
    let desired: DesiredState
    let files: NodeFiles
    let releaseFiles: ReleaseFiles
    let log = InstallLog()
    /// As last observed.
    private(set) var runtime = Node.Runtime()
    /// Of the latest plan.
    private(set) var shortfall: String?

    /// The chart's volume with the CA of its indexers.
    static let indexerAuthority = "/run/indexers/ca.crt"
    /// The chart's `distrust` lines, if it has any.
    private static let distrustedKeys = "/run/chunkd-chart/distrusted-keys"
    /// Limit of waiting for another installer, which may be adopting images.
    private static let lockSeconds = 900

    private let observer: NodeObserver
    private let runtimeObserver: RuntimeObserver
    private let repair: StateRepair
    private let podUID: String?
    /// The images of this pod's containers, once containerd has shown them.
    private var ownImages: Set<String> = []
    private var adoptionFailure: (instance: String, reason: String)?
    /// The instance of containerd in which this run has found stranded images.
    private var strandedInstance: String?
    private let preparation: AdoptionPreparation
    private var keptImages: Set<String> = []
    private var shared: (config: ContainerdConfig?, until: Monotonic)?
    private var hasInstalledMirror = false

    init(_ desired: DesiredState, root: String, variables: [String: String]) {
        self.desired = desired
        files = NodeFiles(root: root)
        releaseFiles = ReleaseFiles(configuration: variables["CHUNKD_CONFIG"])
        observer = NodeObserver(desired: desired, files: files)
        runtimeObserver = RuntimeObserver(files)
        repair = StateRepair(desired: desired, files: files, log: log)
        preparation = AdoptionPreparation(files: files, minFreePercent: desired.minFreePercent, log: log)
        podUID = variables["POD_UID"]
    }

    var client: ContainerdClient { ContainerdClient(socket: files.local(runtime.address), timeout: .seconds(300)) }

    var isCopying: Bool { preparation.isCopying }

    /// Converges while no other installer does: a pod's, the removal and the settler take turns.
    func run() async throws -> Ending {
        // A directory that exists, so that a refused node stays unchanged.
        let lock = try NodeFiles.ifPresent { try Directory.open(files.local("/run/systemd/system")) }
        defer { withExtendedLifetime(lock) {} }
        try await poll(seconds: Self.lockSeconds, "another installer is still at work on this node") {
            do throws(SystemError) { try lock?.lock() } catch {
                guard error.errno == EWOULDBLOCK else { throw error }
                return false
            }
            return true
        }
        strandedInstance = nil
        let ending: Ending = try await converge(to: desired) { shortfall = $0.shortfall }
        // Containers on chunksnap have prevented the return to overlayfs, and the pod's own image may be among the refused.
        if desired.action == .settle, ending == .finished(.incomplete), adoptionFailure?.instance == runtime.instance {
            _ = await adopt(isRequired: false, isLastChance: true)
        }
        if !mayAdopt(after: ending) { preparation.removeCopies(in: overlayfsRoot) }
        return ending
    }

    /// Whether a later run may still use the advance copies.
    private func mayAdopt(after ending: Ending) -> Bool {
        guard !desired.isLeaving, files.exists(Paths.podDropIn(Units.gate)) else { return false }
        switch ending {
        case .waiting, .finished(.incomplete): return true
        case .finished(.done), .finished(.failed): return ![.install, .settle].contains(desired.action)
        }
    }

    /// All that the installer does on a host, whose units and containerd's settings are the administrator's.
    func repairHost() async throws {
        restoreShimWait()
        runtime = try await runtimeObserver.observe(isOnTrial: false)
        guard runtime.hasSnapshotter else { return log.say("no running containerd uses chunksnap: nothing to repair") }
        try await repair.run(on: runtime, seconds: 60)
        // The repair keeps the images that overlayfs has, whose layers containerd may have discarded.
        if repair.hasFoundLoss, runtime.config?.snapshotter == "chunkd" {
            _ = await adopt(isRequired: false, isLastChance: true)
        }
    }

    private func restoreShimWait() {
        let path = Paths.containerdConfig
        tolerating("cannot restore containerd's wait for shims") {
            // docs/install/host.md installs the file with `cp -b`.
            guard let config = try files.checkedText(path, limit: ContainerdConfig.maxBytes),
                let text = NodeMigrations.withDefaultShimWait(config, replaced: files.text(path + "~"))
            else { return }
            try EditedFile(files.local(path)).write(Array(text.utf8), mode: 0o644)
            log.say("\(path): io.containerd.timeout.shim.load is 5s again, from containerd's next start on")
        }
    }

    private func poll(seconds: Int, _ failure: @autoclosure () -> String, until isDone: () throws -> Bool) async throws
    {
        let deadline = Monotonic.now.adding(milliseconds: seconds * 1000)
        var pause = 5
        while try !isDone() {
            guard Monotonic.now < deadline else { throw InstallError(failure()) }
            try await Task.sleep(for: .milliseconds(pause))
            pause = min(pause + 2, 200)
        }
    }

    // MARK: - Reading

    func observe() async throws -> Node {
        var node = observer.observeFiles()
        guard node.defect == nil else { return node }
        if [.install, .prepareImage].contains(desired.action) {
            node.release = try releaseFiles.release(for: desired.paths, on: files)
        }
        if desired.action == .prepareImage {
            runtime = try runtimeObserver.observeFiles()
            node.runtime = runtime
        } else {
            try await observeRuntime(isOnTrial: node.has(desired.paths.trial))
            node.runtime = runtime
            // The settler starts together with containerd, and may have seen the marker of the previous start.
            if !files.exists(Paths.confirmed) { node.files[Paths.confirmed] = nil }
            try observer.observeProcesses(&node)
        }
        observer.observeRoot(&node)
        observer.observeStorage(&node)
        if desired.action == .install, desired.isDefault, !desired.isLeaving, runtime.health == .up,
            runtime.config?.snapshotter == "overlayfs", runtime.settings?.isDefault != true,
            StatePlacement.newTarget(desired, node) == nil
        {
            node.storage.shortage = try await adoption(from: "overlayfs", to: "chunkd").shortage()
        }
        return node
    }

    private func observeRuntime(after former: String? = nil, isOnTrial: Bool) async throws {
        runtime = try await runtimeObserver.observe(after: former, isOnTrial: isOnTrial)
        guard runtime.health == .up else { return }
        if adoptionFailure?.instance == runtime.instance { runtime.adoptionFailure = adoptionFailure?.reason }
        runtime.hasStrandedImages = strandedInstance == runtime.instance
        if let podUID, ownImages.isEmpty {
            let own = try await client.containers().filter { $0.labels["io.kubernetes.pod.uid"] == podUID }
            ownImages = Set(own.map(\.image))
            runtime.runsPod = !own.isEmpty
        }
        if runtime.hasSnapshotter, !desired.isDefault, desired.action != .settle {
            // What cannot be known may be in use.
            runtime.hasSnapshots =
                await tolerating("cannot list the snapshots") { try await Snapshots(client: client).areInUse() } ?? true
        }
    }

    /// Why containerd must not be restarted now.
    func reasonToWait() async -> String? {
        let socket = try? File(naming: files.local(runtime.address)).modificationSeconds()
        let isAwaited = files.isAwaited(pod: podUID, runDirectory: desired.runDirectory)
        do {
            let activity = try await Activity(of: client, startedAt: socket ?? 0, isAwaited: isAwaited)
            if let reason = activity.reasonToWait { return reason }
            return try await shims.find()
        } catch { return "containerd does not say what it is doing: \(error)" }
    }

    private var shims: SilentShims { SilentShims(socket: files.local(runtime.address)) }

    // MARK: - Changing

    func perform(_ step: Step) async throws -> Continuation {
        let mirror = MirrorFiles(paths: desired.paths, files: files, log: log)
        switch step {
        case .write(let path, let text): try files.write(path, text)
        case .edit(let path, let text): try EditedFile(files.local(path)).write(Array(text.utf8), mode: 0o644)
        case .link(let path, let target): try files.link(path, to: target)
        case .makeDirectory(let path): try files.makeDirectory(path)
        case .remove(let paths): try paths.forEach(files.remove)
        case .removeIfEmpty(let path): files.removeIfEmpty(path)
        case .installProgram(let name): try releaseFiles.install(name, at: desired.paths.program(name), on: files)
        case .reloadSystemd: try Systemd(files).reload()
        case .start(let unit): try Systemd(files).run(.start, unit)
        case .restart(let unit): try restart(unit)
        case .reload(let unit): try Systemd(files).run(.reload, unit)
        case .stop(let unit): try stop(unit)
        case .stopGate(let refusal): try await stopGate(otherwise: refusal)
        case .awaitGate: try await awaitGate()
        case .requireQuiet(let forgets): return try await requireQuiet(forgetsOtherwise: forgets)
        case .restartContainerd(let purpose): return try await restartContainerd(purpose)
        case .recordRejection(let fingerprint): recordRejection(fingerprint)
        case .copyLayers(let seconds, let isRequired): return try await copyLayers(seconds, isRequired: isRequired)
        case .adopt(let isRequired):
            // A failed trial costs two more restarts.
            let isOnTrial: Bool = isRequired && files.exists(desired.paths.trial)
            let mayDefer: Bool = desired.action == .settle || preparation.isUnfinished
            return await adopt(isRequired: isRequired, isLastChance: isOnTrial || !mayDefer)
        case .reconcile: await reconcile()
        case .keepOnOverlayfs: await keepOnOverlayfs()
        case .labelNamespace: if runtime.health == .up { await labelNamespace() }
        case .forget: if runtime.health == .up { try await forget() }
        case .purge: try await Snapshots(client: client).purge()
        case .trustIndexers: try trustIndexers()
        case .shareSettings: try await shareSettings()
        case .installMirror:
            if !hasInstalledMirror { try mirror.install(releaseFiles) }
            hasInstalledMirror = true
            try mirror.copyAuthorities()
        case .removeMirror: try mirror.remove()
        case .say(let text): log.sayOnce(text)
        case .planAgain: return .planAgain
        }
        return .next
    }

    private func restart(_ unit: String) throws {
        let systemd = try Systemd(files)
        // A timer may be started only five times in ten seconds.
        try systemd.resetFailed(unit)
        try systemd.run(.restart, unit)
    }

    private func stop(_ unit: String) throws {
        let systemd = try Systemd(files)
        try systemd.run(.stop, unit)
        try systemd.resetFailed(unit)
    }

    private func stopGate(otherwise refusal: String) async throws {
        // A start of chunksnap would start the gate again.
        try stop(Units.snapshotter)
        try Systemd(files).terminate(Units.gate)
        do {
            try await poll(seconds: 30, refusal) { try Systemd(files).mainPID(of: Units.gate) == nil }
        } catch {
            if files.exists(Paths.enabling(Units.snapshotter)) { try Systemd(files).run(.start, Units.snapshotter) }
            throw error
        }
        try Systemd(files).resetFailed(Units.gate)
    }

    private func awaitGate() async throws {
        let failure = { [files] in
            "chunkgate is not listening after 60 s. Its log:\n"
                + files.journal(of: Units.gate, lines: 10).joined(separator: "\n")
        }
        // The last socket that it makes.
        try await poll(seconds: 60, failure()) { files.kind(desired.runDirectory + "/snapshots.sock") == S_IFSOCK }
    }

    private func requireQuiet(forgetsOtherwise: Bool) async throws -> Continuation {
        var reason = await reasonToWait()
        if reason == nil {
            // The kubelet may be between two calls for one pod.
            try await Task.sleep(for: .milliseconds(100))
            reason = await reasonToWait()
        }
        guard let reason else { return .next }
        if forgetsOtherwise { try await forget() }
        return .wait(reason)
    }

    private func restartContainerd(_ purpose: Step.Purpose) async throws -> Continuation {
        // A rollback waits for no quiet node, and other plans have steps after that wait.
        if [.up, .broken].contains(runtime.health) {
            do { if let reason = try await shims.find() { return .wait(reason) } } catch {
                // A containerd that does not answer must get its previous settings back.
                if purpose != .rollback { return .wait("containerd does not list its tasks: \(error)") }
            }
        }
        log.say("restarting containerd; running containers continue")
        let unit = runtime.platform.unit
        do {
            let systemd = try Systemd(files)
            try systemd.resetFailed(unit)
            // The start of k3s ends long after containerd's, and images must be adopted meanwhile.
            try systemd.restartAlone(unit)
        } catch  where purpose == .removal {
            throw InstallError("containerd did not restart without chunkd: \(error)")
        }
        try await observeRuntime(after: runtime.instance, isOnTrial: true)
        switch purpose {
        case .trying(let settings): return runtime.health == .up && runtime.settings == settings ? .next : .planAgain
        case .rollback where runtime.health != .up:
            log.say("containerd does not start with its previous settings either: see journalctl -u \(unit)")
        case .removal where runtime.health != .up:
            throw InstallError("containerd did not restart without chunkd: see journalctl -u \(unit)")
        case .rollback, .removal: break
        }
        return .next
    }

    /// The log outlives the container's, and the journal's later lines. A full disk must not prevent the rollback.
    private func recordRejection(_ fingerprint: String) {
        let journal = files.journal(of: runtime.platform.unit, lines: 200).filter { !$0.contains("level=info") }
        let text = (journal.suffix(20) + [runtime.adoptionFailure ?? ""]).joined(separator: "\n")
        tolerating("cannot record the rejected settings") {
            try files.write(desired.paths.rejected, "\(fingerprint)\n\(text)", mode: 0o600)
        }
        log.say("containerd does not work with the new settings:\n\(text)")
    }

    /// The images without which this pod cannot start.
    private var essentialImages: Set<String> { ownImages.union([runtime.config?.sandboxImage].compactMap(\.self)) }

    private var gateRoot: String { desired.stateDirectory + "/gate" }
    private var overlayfsRoot: String { runtime.root + "/io.containerd.snapshotter.v1.overlayfs" }

    private func copyLayers(_ seconds: Int, isRequired: Bool) async throws -> Continuation {
        // A node image can be built without a running containerd.
        guard files.kind(runtime.address) == S_IFSOCK, files.shareMount(gateRoot, overlayfsRoot) else { return .next }
        let state: LayerCopier.State = try await preparation.advance(
            adoption(from: "overlayfs", to: "chunkd"), essential: essentialImages, in: overlayfsRoot,
            instance: runtime.instance, seconds: seconds)
        guard isRequired, state != .complete else { return .next }
        if !runtime.hasSnapshotter { try await forget() }
        // An earlier run may have staged the settings. Without its trial, a boot can still return to overlayfs.
        if state != .copying || isCopying { try files.remove(desired.paths.trial) }
        if state == .copying { return .wait(LayerCopier.reasonToWait) }
        let reason: String =
            "containerd stays on overlayfs until its images can be copied, which needs GNU cp and free space "
            + "(crictl rmi --prune)"
        log.sayOnce(reason)
        shortfall = reason
        return .stop
    }

    private func adoption(from: String, to: String, isLastChance: Bool = true) -> Adoption {
        let ours: String = gateRoot
        let theirs: String = overlayfsRoot
        return Adoption(client: client, files: files, from: from, to: to) { [files, minFree = desired.minFreePercent] in
            guard files.shareMount(ours, theirs) else {
                let room = try files.budget(at: to == "chunkd" ? ours : theirs, minFreePercent: minFree)
                return CopyAllowance(room: room, method: .copyBetweenMounts, isLastChance: isLastChance)
            }
            let hasReflinks: Bool? = tolerating("cannot test for reflinks", mayBeMissing: true) {
                try LayerClone.hasReflinks(files.local(theirs))
            }
            return CopyAllowance(
                room: try files.roomForCopies(at: theirs, minFreePercent: minFree),
                method: hasReflinks == true ? .clone : .copy, isLastChance: isLastChance)
        }
    }

    /// The pod tries again in a minute.
    private func reconcile() async {
        do { try await repair.run(on: runtime, seconds: desired.action == .settle ? 10 : 0) } catch {
            log.sayOnce("containerd's snapshots were not compared with chunksnap's: \(error)")
        }
    }

    private func adopt(isRequired: Bool, isLastChance: Bool) async -> Continuation {
        let adoption = adoption(from: "overlayfs", to: "chunkd", isLastChance: isLastChance)
        do {
            if isRequired { try await repair.run(on: runtime, seconds: 60) } else { await reconcile() }
            let snapshots = Snapshots(client: ContainerdClient(socket: files.local(runtime.address)))
            var failures = try await adoption.adoptAll(essential: essentialImages, log: log) {
                if isRequired { try await snapshots.awaitAnswer() }
            }
            if isLastChance {
                let replaceable = try await replace(failures.filter(\.isStranded), isRequired: isRequired)
                failures.removeAll { replaceable.contains($0.config) }
                if failures.contains(where: \.isStranded) { strandedInstance = runtime.instance }
            }
            if let failure = failures.first(where: { $0.isEssential || $0.isStranded }) {
                throw InstallError(failure.reason)
            }
            if let failure = failures.first {
                log.sayOnce("\(failures.count) images were not adopted, trying again in a minute: \(failure.reason)")
            }
        } catch {
            let reason = "chunksnap could not adopt the node's images: \(error)"
            log.sayOnce(reason)
            // Once containers run on chunksnap, the agent must run, whatever happens to a single image.
            guard isRequired else {
                let isNews = strandedInstance == runtime.instance && !runtime.hasStrandedImages
                return isNews && !files.exists(desired.paths.trial) ? .planAgain : .next
            }
            adoptionFailure = (runtime.instance, reason)
            return .planAgain
        }
        return .next
    }

    /// Has the kubelet pull stranded images again, since it pulls only what containerd does not list. A pod that waits for
    /// one has its sandbox on chunksnap, so they stay until a container is there. Returns the configs that need nothing else.
    /// - Parameter isRequired: whether a failure would return a node without such containers to overlayfs.
    private func replace(_ stranded: [Adoption.Failure], isRequired: Bool) async throws -> Set<String> {
        guard let cause = stranded.first?.cause else { return [] }
        let isDue = try desired.isHostInstall || !files.overlays(in: desired.stateDirectory).isEmpty
        guard isDue || !isRequired else { return [] }
        let images = try await client.replaceableImages(among: Set(stranded.map(\.config)))
            .filter { !$0.value.contains { ImageName.isAmong(essentialImages, $0) } }
        if isDue, !images.isEmpty {
            for name in images.values.joined() { try await client.removeImage(name) }
            log.say("removed the records of \(images.count) images, which the kubelet will pull again: \(cause)")
        }
        return Set(images.keys)
    }

    /// containerd may start without chunkd one day, and this pod must then start to repair that.
    private func keepOnOverlayfs() async {
        do {
            let essential = try await client.images().filter { ImageName.isAmong(essentialImages, $0.name) }
            let targets = Set(essential.map(\.target.digest))
            guard !targets.isSubset(of: keptImages) else { return }
            let images = try await client.storedImages().filter { targets.contains($0.target) && !$0.worksOnOverlayfs }
            try await adoption(from: "chunkd", to: "overlayfs").adopt(images)
            keptImages = targets
        } catch { log.sayOnce("chunkd's image or the sandbox image is not on overlayfs: \(error)") }
    }

    /// Pods do not need the label, and the pod tries again in a minute.
    private func labelNamespace() async {
        await tolerating("cannot label containerd's namespace") {
            try await client.replaceDefaultSnapshotter(nil, with: "chunkd")
        }
    }

    private func forget() async throws {
        try await client.replaceDefaultSnapshotter("chunkd", with: nil)
        guard try await client.blobs().contains(where: { $0.labels[ContainerdImage.snapshotLabel + "chunkd"] != nil }),
            try await !client.forget().isEmpty
        else { return }
        log.say("removed the records of images that overlayfs cannot unpack; running containers keep their files")
    }

    /// The node's own list, and the chart's distrusted keys and CA. The gate reads the file at each use.
    private func trustIndexers() throws {
        let pod = NodeFiles(root: "")
        let whole: [UInt8]? = tolerating("the CAs of indexers are not updated") {
            let own = PEMFile(try files.checkedRead("/etc/chunkd/indexers.pem") ?? [])
            if let problem = own.problem { log.sayOnce("/etc/chunkd/indexers.pem: \(problem)") }
            let charts = try [Self.distrustedKeys, Self.indexerAuthority].map { try pod.checkedRead($0) ?? [] }
            return own.bytes + charts.flatMap { PEMFile($0).bytes }
        }
        // A list without its unreadable part could lack distrusted keys, so the last one stays.
        let path: String = desired.paths.indexers
        try files.update(path, whole ?? Self.list(files.text(path) ?? "", distrusting: pod.text(Self.distrustedKeys)))
        try files.update(desired.paths.sharedIndexers, files.read(path) ?? [])
    }

    /// Adds those lines of `keys` that the list lacks.
    static func list(_ list: String, distrusting keys: String?) -> [UInt8] {
        let known = Set(list.split(separator: "\n"))
        let added: [Substring] = (keys ?? "").split(separator: "\n").filter { !known.contains($0) }
        return Array((list + added.map { "\n\($0)\n" }.joined()).utf8)
    }

    private func shareSettings() async throws {
        // A run that waits for a quiet moment must not miss it over this.
        if let shared, shared.config == runtime.config, Monotonic.now < shared.until { return }
        let kubelet = try observer.kubelet(of: runtime.platform, Systemd(files))
        let settings = SharedSettings(
            desired: desired, files: files, releaseFiles: releaseFiles, runtime: runtime, log: log)
        try settings.update(containerd: runtimeObserver.pid, kubelet: kubelet)
        // Images that come later pass through the agent.
        if shared == nil {
            do { try settings.shareContent(of: try await client.storedImages()) } catch {
                log.sayOnce("the node's earlier images are not shared with peers: \(error)")
            }
        }
        shared = (runtime.config, Monotonic.now.adding(milliseconds: 30_000))
    }
}
