internal import Foundation
internal import LinuxSystem
internal import NodePlan

extension NodeFiles {
    /// The local path of a directory, or of the nearest one above it that exists.
    private func nearest(_ path: String) -> String {
        root + (sequence(first: resolved(path), next: \.parentDirectory).first { $0 == "/" || exists($0) } ?? "/")
    }

    /// Whether files can be renamed from one to the other, which crosses neither a bind mount nor a btrfs subvolume.
    func shareMount(_ first: String, _ second: String) -> Bool {
        func mount(_ path: String) throws -> String {
            let file = try File(naming: nearest(path))
            defer { withExtendedLifetime(file) {} }
            let device = try FileIdentity(descriptor: file.descriptor).device
            // A node image may be built without /proc.
            let info: [UInt8] = try Self.ifPresent { try readProcFile("/proc/self/fdinfo/\(file.descriptor)") } ?? []
            return "\(device) " + (String(decoding: info, as: UTF8.self).lines.first { $0.hasPrefix("mnt_id:") } ?? "")
        }
        return tolerating("cannot compare two mounts") { try mount(first) == mount(second) } ?? false
    }

    func budget(at path: String, minFreePercent: Int) throws -> DiskBudget {
        var disk = statvfs()
        try retrying("statvfs", path) { statvfs(nearest(path), &disk) }
        return DiskBudget(
            free: .init(bytes: Double(disk.f_bavail) * Double(disk.f_frsize), inodes: Double(disk.f_ffree)),
            total: .init(bytes: Double(disk.f_blocks) * Double(disk.f_frsize), inodes: Double(disk.f_files)),
            minFreePercent: minFreePercent)
    }

    /// On containerd's disk, the kubelet's default threshold of 15% applies even with a lower `quota.minFree`.
    func roomForCopies(at path: String, minFreePercent: Int) throws -> DiskBudget {
        try budget(at: path, minFreePercent: max(minFreePercent, 15))
    }

    /// The lines of the node's mount table for overlays that have directories in this one.
    func overlays(in directory: String) throws -> [String] {
        // Mount tables have no symbolic links, and escape spaces.
        let path: String = resolved(directory).map { $0 == " " ? #"\040"# : String($0) }.joined() + "/"
        return String(decoding: try readProcFile(root + "/proc/1/mounts", limit: 256 << 20), as: UTF8.self).lines
            .filter { $0.hasPrefix("overlay ") && (strstr($0, "=" + path) != nil || strstr($0, ":" + path) != nil) }
    }
}

extension NodeObserver {
    /// Needs `node.runtime`.
    func observeStorage(_ node: inout Node) {
        let (state, root) = (desired.stateDirectory, node.runtime.root)
        node.resolved[root] = files.resolved(root)
        // The kubelet makes an empty `agent` for the pod of an earlier chart, also on a node that is then refused.
        node.storage.isVacant =
            files.linkTarget(state) == nil && files.shareMount(state + "/agent", state.parentDirectory)
            && isUnused(state: state)
        node.storage.lacksGenerations = !NodePart.generationFiles(desired, node).contains(where: files.exists)
        node.storage.isApart = !files.shareMount(state, root)
        node.storage.hasStateInRoot = files.exists("\(root)/\(StatePlacement.name)/gate")
    }

    /// False for an unreadable directory, since an unused one may be replaced.
    func isUnused(state: String) -> Bool {
        tolerating("cannot list the state directory") {
            try files.checkedNames(state).allSatisfy { $0 == "agent" } && files.checkedNames(state + "/agent").isEmpty
        } ?? false
    }

    /// Whether the directory that the gate has locked is no longer the one at its path.
    func isDisplaced(gate pid: Int, state: String) -> Bool {
        let descriptors: String = files.root + "/proc/\(pid)/fd"
        // The lock is taken early, and thousands of descriptors may follow it.
        let numbers: [Int] = files.names("/proc/\(pid)/fd").compactMap { Int($0) }.sorted()
        let lock: String? = numbers.lazy.map { "\(descriptors)/\($0)" }.first {
            ["gate", "gate (deleted)"].contains(Directory.target(ofLink: $0)?.lastComponent)
        }
        guard let lock, let held = try? FileIdentity(path: lock + "/") else { return false }
        do throws(SystemError) { return try held != FileIdentity(path: files.local(state + "/gate")) } catch {
            if error.errno != ENOENT { ToleratedErrors.note("cannot inspect the state directory", error) }
            return error.errno == ENOENT
        }
    }
}
