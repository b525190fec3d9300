internal import ChunkCore
internal import Foundation
internal import LinuxSystem
internal import NodePlan

/// Reads a node into a value, apart from its containerd. It changes nothing.
struct NodeObserver {
    let desired: DesiredState
    let files: NodeFiles

    /// ST_RDONLY and ST_NOEXEC of statvfs(3).
    private static let readOnly: UInt = 1
    private static let noExecution: UInt = 8

    private func look(_ path: String, _ node: inout Node) {
        if files.exists(path) { node.files[path] = files.text(path) ?? "" }
    }

    func observeFiles() -> Node {
        var node = Node()
        for path in desired.paths.observed { look(path, &node) }
        for path in [desired.stateDirectory, desired.paths.directory] { node.resolved[path] = files.resolved(path) }
        node.closedDirectory = closedDirectory
        node.kernel = HostSystem.release
        node.enforcesSELinux = files.text("/sys/fs/selinux/enforce")?.words == ["1"]
        node.directoryProblem = directoryProblem
        node.leaseAge = leaseAge
        node.storedFormat = files.text(desired.stateDirectory + "/gate/FORMAT")?.words.first.flatMap { Int($0) }
        if files.kind("/bin/sh") == nil { node.defect = "this node has no shell" }
        if desired.action != .prepareImage, files.kind("/run/systemd/system") == nil {
            node.defect = "this node is not run by systemd, which chunkgate needs to outlive its pod"
        }
        return node
    }

    /// Nil without a lease. An unreadable one counts as renewed, since an expired one has chunkd removed.
    var leaseAge: Int? {
        do {
            let lease = try NodeFiles.ifPresent { try File(path: files.local(Paths.note("lease")), flags: O_RDONLY) }
            return try lease.map { try Int(WallClock.seconds) - $0.modificationSeconds() }
        } catch {
            ToleratedErrors.note("cannot read the lease", error)
            return 0
        }
    }

    /// Nil if the program is missing or damaged, which the installation repairs.
    private var installedRelease: ReleaseNumber? {
        let run = try? files.run([desired.paths.program("chunkgate"), "--version"], seconds: 10)
        return run.flatMap { ReleaseNumber($0.output) }
    }

    private var closedDirectory: String? {
        sequence(first: files.resolved(desired.stateDirectory), next: \.parentDirectory).prefix { $0 != "/" }
            .dropFirst().reversed().first { FileMode(path: files.local($0)).map { $0.mode & S_IXOTH == 0 } == true }
    }

    private var directoryProblem: String? {
        for path in [desired.paths.directory, Paths.units] {
            let existing =
                sequence(first: path, next: \.parentDirectory).first { $0 == "/" || files.kind($0) != nil } ?? "/"
            let cure = path == Paths.units ? "" : "; gate.hostDir selects another location for programs"
            let flags = mountFlags(existing)
            if flags & Self.readOnly != 0 || access(files.local(existing), W_OK) != 0 {
                return "\(existing) is read-only\(cure)"
            }
            if !cure.isEmpty, flags & Self.noExecution != 0 { return "\(existing) is mounted with noexec\(cure)" }
        }
        return nil
    }

    /// Those of this container's mount and of the node's own: the runtime remounts the node's root as writable here.
    private func mountFlags(_ path: String) -> UInt {
        [files.local(path), files.root + "/proc/1/root" + files.resolved(path)].reduce(0) { flags, view in
            var status = statvfs()
            return statvfs(view, &status) == 0 ? flags | status.f_flag : flags
        }
    }

    /// Adds units, processes and mounts, and the paths that depend on them and on `node.runtime`.
    func observeProcesses(_ node: inout Node) throws {
        let systemd = try Systemd(files)
        for unit in Units.all where node.has(Paths.unit(unit)) || unit == Units.gate {
            if try systemd.isActive(unit) { node.activeUnits.insert(unit) }
        }
        if node.activeUnits.contains(Units.gate), let pid = try systemd.mainPID(of: Units.gate) {
            node.gateCommand = files.strings(of: pid, "cmdline")
            if node.release.newPrograms.contains("chunkgate") { node.gateRelease = installedRelease }
            node.storage.isGateDisplaced =
                node.gateCommand.flag("state-dir").map { isDisplaced(gate: pid, state: $0) } ?? false
        }
        node.kubeletCommand = try kubelet(of: node.runtime.platform, systemd).map { files.strings(of: $0, "cmdline") }
        for directory in Set([desired.stateDirectory, node.gateCommand.flag("state-dir") ?? desired.stateDirectory])
        where try !files.overlays(in: directory).isEmpty {
            node.busyStateDirectories.insert(directory)
        }
        let kubelet = node.kubeletDirectory(desired)
        node.resolved[kubelet] = files.resolved(kubelet)
        look(kubelet + "/plugins_registry", &node)
        node.hasVolumes =
            node.has(Paths.unit(Units.driver)) && node.installedKubeletDirectory(desired).map(hasVolumes) == true
    }

    /// The paths that depend on containerd's root.
    func observeRoot(_ node: inout Node) {
        look(Paths.imageLink(root: node.runtime.root), &node)
        for path in NodePart.generationFiles(desired, node) where files.exists(path) { node.files[path] = "" }
    }

    /// The kubelet's own records also cover volumes that are still downloading, or not yet mounted after a reboot.
    /// True also when they cannot be read, so that the driver stays.
    func hasVolumes(in kubelet: String) -> Bool {
        tolerating("cannot read the kubelet's volumes") { try findsVolume(in: kubelet) } ?? true
    }

    private func findsVolume(in kubelet: String) throws -> Bool {
        try files.checkedNames(kubelet + "/pods").contains { pod in
            let volumes = "\(kubelet)/pods/\(pod)/volumes/kubernetes.io~csi"
            return try files.checkedNames(volumes).contains {
                try files.checkedText("\(volumes)/\($0)/vol_data.json")?.contains("\"csi.chunkd.dev\"") == true
            }
        }
    }

    /// The kubelet's process. RKE2 has it as a child, and k3s is the kubelet itself.
    func kubelet(of platform: NodePlatform, _ systemd: Systemd) throws -> Int? {
        guard platform.embedded != nil else { return try systemd.mainPID(of: "kubelet.service") }
        guard let main = try systemd.mainPID(of: platform.unit) else { return nil }
        let children = files.names("/proc/\(main)/task").flatMap {
            files.text("/proc/\(main)/task/\($0)/children")?.words ?? []
        }
        return children.compactMap { Int($0) }.first { files.text("/proc/\($0)/comm") == "kubelet\n" } ?? main
    }
}
