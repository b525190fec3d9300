import ControlAPI
import Glibc
import Integrity
import LinuxSystem
import ReadInterception
import Settings

/// The checks of `chunkctl doctor` that need no agent. Those that judge a value are pure and take it as an argument.
package enum NodeChecks {
    /// All checks, in the order of the table.
    static func all(settings: AgentSettings) -> [DoctorCheck] {
        let release = HostSystem.release
        var checks = [kernel(release: release), fanotify(), erofs(release: release)]
        checks.append(stateDirectory(settings.stateDirectory))
        let gates: [Int] = (try? SupportSources.pids(named: "chunkgate")) ?? []
        if let files = openFiles(processLimits: gates.map { text("/proc/\($0)/limits") }) { checks.append(files) }
        let maxGroups: Int? = Int(text("/proc/sys/fs/fanotify/max_user_groups").filter { !$0.isWhitespace })
        checks.append(groups(limit: maxGroups))
        checks.append(SocketChecks.gate(settings.gateSocket))
        if settings.snapshotter.enabled { checks.append(SocketChecks.snapshotter(settings.snapshotter.socket)) }
        checks += MirrorCheck.foreignListeners(settings)
        if let authorities = indexerAuthorities(in: "/etc/chunkd/indexers.pem") { checks.append(authorities) }
        if let indexers = distrustedIndexers(in: settings.stateDirectory) { checks.append(indexers) }
        return checks + StorageChecks.run(settings) + ContainerdCheck.run(settings)
    }

    /// Pre-content events came with Linux 6.14. Without them reads come through FUSE, as chunkgate needs it since Linux 5.12.
    package static func kernel(release: String) -> DoctorCheck {
        let parts = release.split { !$0.isNumber }.prefix(2).compactMap { Int($0) }
        guard parts.count == 2 else {
            return DoctorCheck(
                name: "kernel", status: .warn, found: "unknown version \(release)",
                advice: "Linux 5.12 or later is required")
        }
        let version = (parts[0], parts[1])
        guard version < (6, 14) else { return DoctorCheck(name: "kernel", status: .ok, found: "Linux \(release)") }
        let works = version >= (5, 12)
        return DoctorCheck(
            name: "kernel", status: works ? .warn : .fail, found: "Linux \(release)",
            advice: works
                ? "reads go through FUSE, which is slower; docs/install/kernels.md lists faster kernels"
                : "install Linux 5.12 or later; docs/install/kernels.md lists tested kernels")
    }

    /// Opens a pre-content group and closes it again. Linux before 6.14 makes such a group too, and does not know its
    /// marks (EINVAL). One that does refuses them for a file of /proc in another way, so no file is marked here.
    private static func fanotify() -> DoctorCheck {
        do throws(SystemError) {
            try Group().mark(try File(path: "/proc/version", flags: O_RDONLY))
        } catch  where error.errno != EOPNOTSUPP { return fanotify(error: error) } catch {}
        return DoctorCheck(name: "fanotify", status: .ok, found: "pre-content events work")
    }

    /// The meaning of a failed fanotify_init(2) or fanotify_mark(2).
    package static func fanotify(error: SystemError) -> DoctorCheck {
        switch error.errno {
        case EPERM:
            DoctorCheck(
                name: "fanotify", status: .warn, found: "not checked: needs CAP_SYS_ADMIN",
                advice: "run chunkctl doctor as root; in a container, chunkgate needs CAP_SYS_ADMIN of the host")
        case EMFILE:
            DoctorCheck(
                name: "fanotify", status: .fail, found: "all groups of this user are in use",
                advice: "raise the sysctl fs.fanotify.max_user_groups")
        default:
            DoctorCheck(
                name: "fanotify", status: .warn, found: "no pre-content events",
                advice: "reads go through FUSE; events need Linux 6.14 with CONFIG_FANOTIFY_ACCESS_PERMISSIONS=y")
        }
    }

    private static func erofs(release: String) -> DoctorCheck {
        let known = text("/proc/filesystems").split(whereSeparator: \.isWhitespace).contains("erofs")
        let modules = text("/lib/modules/\(release)/modules.dep")
        let isModule = modules.contains("/erofs/erofs.ko")
        return erofs(known: known, isModule: isModule, config: text("/boot/config-\(release)"))
    }

    /// EROFS mounts straight from a file need CONFIG_EROFS_FS_BACKED_BY_FILE (Linux 6.12). `config` may be empty.
    package static func erofs(known: Bool, isModule: Bool, config: String) -> DoctorCheck {
        guard known || isModule else {
            return DoctorCheck(
                name: "erofs", status: .warn, found: "not in this kernel",
                advice: "images are served through FUSE, which is slower; a kernel with CONFIG_EROFS_FS avoids this")
        }
        let lines = config.split(separator: "\n")
        if lines.contains("# CONFIG_EROFS_FS_BACKED_BY_FILE is not set") {
            return DoctorCheck(
                name: "erofs", status: .warn, found: "without file-backed mounts",
                advice:
                    "images go through FUSE and loop devices, which is slower; CONFIG_EROFS_FS_BACKED_BY_FILE=y avoids this"
            )
        }
        let sure = lines.contains("CONFIG_EROFS_FS_BACKED_BY_FILE=y")
        return DoctorCheck(
            name: "erofs", status: .ok,
            found: (known ? "available" : "module, loaded on first mount") + (sure ? ", file-backed mounts" : ""))
    }

    private static func stateDirectory(_ path: String) -> DoctorCheck {
        // Before the first start there is no directory yet, so its nearest parent is checked.
        var existing = path
        while access(existing, F_OK) != 0, let slash = existing.lastIndex(of: "/") {
            existing = slash == existing.startIndex ? "/" : String(existing[..<slash])
        }
        do throws(SystemError) {
            let directory = try File(path: existing, flags: O_RDONLY | O_DIRECTORY)
            let free = try FileSystemSpace(of: directory).free
            return stateDirectory(path, kind: try directory.fileSystem(), freeBytes: free)
        } catch {
            return DoctorCheck(
                name: "state directory", status: .warn, found: "\(path): \(error)",
                advice: "run chunkctl doctor as root")
        }
    }

    /// Pre-content marks work on ext4, xfs and btrfs only.
    package static func stateDirectory(_ path: String, kind: FileSystemKind, freeBytes: UInt64) -> DoctorCheck {
        let found = "\(path): \(kind), \(Table.bytes(freeBytes)) free"
        guard kind != .overlayfs else {
            return DoctorCheck(
                name: "state directory", status: .fail, found: found,
                advice: "chunkgate does not start there: put stateDir on a volume, preferably with ext4, xfs or btrfs")
        }
        guard kind.carriesPreContentMarks else {
            return DoctorCheck(
                name: "state directory", status: .warn, found: found,
                advice: "reads go through FUSE, which is slower; fanotify needs stateDir on ext4, xfs or btrfs")
        }
        let scarce = freeBytes < 1 << 30
        return DoctorCheck(
            name: "state directory", status: scarce ? .warn : .ok, found: found,
            advice: scarce ? "less than 1 GiB is free: free up space, or set quota.highWater" : "")
    }

    /// Reports a file of indexer CAs that chunkgate cannot use. Nil if it can, or if the file is missing or empty, which
    /// is how an operator trusts no indexer.
    static func indexerAuthorities(in path: String) -> DoctorCheck? {
        let problem: String
        do throws(SystemError) {
            let pem = try File(path: path, flags: O_RDONLY | O_NONBLOCK).contents(limit: maxAuthorityBytes)
            guard let found = AttestationAuthorities(pem: pem).problem else { return nil }
            problem = found
        } catch {
            if error.errno == ENOENT { return nil }
            problem = "\(error)"
        }
        return DoctorCheck(
            name: "indexer CAs", status: .warn, found: "\(path) cannot be used: \(problem)",
            advice: "no index is trusted without them: put the CA certificates in that file (docs/use/indexes.md)")
    }

    /// The same limit as chunkgate's.
    private static let maxAuthorityBytes: Int = 1 << 20

    /// Names the indexers whose indexes chunkgate refuses (docs/internals/formats/store.md). Nil when there are none.
    package static func distrustedIndexers(in stateDirectory: String) -> DoctorCheck? {
        let path = stateDirectory + "/gate/distrusted"
        let marks: [String]
        do throws(SystemError) { marks = try Directory.names(path) } catch {
            if error.errno == ENOENT { return nil }
            return DoctorCheck(
                name: "indexers", status: .warn, found: "not checked: \(error)", advice: "run chunkctl doctor as root")
        }
        guard !marks.isEmpty else { return nil }
        let names = marks.map { text("\(path)/\($0)").split(separator: " ").first.map(String.init) ?? $0 }
        return DoctorCheck(
            name: "indexers", status: .warn,
            found: "signed an invalid index: " + names.sorted().joined(separator: ", "),
            advice: "their images are pulled in full; to trust one again, remove the file that names it in \(path)")
    }

    /// Judges the lowest hard limit of chunkgate's processes. Nil if none is known.
    /// - Parameter processLimits: the text of /proc/PID/limits for each process.
    package static func openFiles(processLimits: [String]) -> DoctorCheck? {
        var hardLimits: [UInt64] = []
        let text: String = processLimits.joined(separator: "\n")
        for line in text.split(whereSeparator: \.isNewline) where line.hasPrefix("Max open files") {
            // The name's three words are followed by the soft and the hard limit.
            let fields: [Substring] = line.split(whereSeparator: \.isWhitespace)
            if fields.count > 4, let limit = UInt64(fields[4]) { hardLimits.append(limit) }
        }
        guard let lowest: UInt64 = hardLimits.min() else { return nil }
        return openFiles(hardLimit: lowest)
    }

    /// An event needs a descriptor while it is answered. EMFILE would deny it (docs/internals/kernel.md, law 11).
    package static func openFiles(hardLimit: UInt64) -> DoctorCheck {
        let enough = hardLimit >= 65536
        return DoctorCheck(
            name: "open files", status: enough ? .ok : .warn,
            found: "chunkgate's hard limit is \(hardLimit); it needs 65536",
            advice: enough
                ? ""
                : "raise it to 65536 or more with LimitNOFILE= in chunkgate's unit, and for systemd itself if needed: "
                    + "a read that finds no free descriptor fails")
    }

    /// `limit` is nil when the kernel does not tell it.
    package static func groups(limit: Int?) -> DoctorCheck {
        // Each of chunkgate's shards is a group.
        let shards = 4
        guard let limit else {
            return DoctorCheck(
                name: "fanotify groups", status: .warn, found: "no /proc/sys/fs/fanotify",
                advice: "is this kernel built with CONFIG_FANOTIFY?")
        }
        let enough = limit >= 2 * shards
        return DoctorCheck(
            name: "fanotify groups", status: enough ? .ok : .fail, found: "\(limit) per user, \(shards) needed",
            advice: enough ? "" : "sysctl fs.fanotify.max_user_groups=128")
    }

    /// A small text file of the kernel or distribution; empty when it cannot be read.
    private static func text(_ path: String) -> String {
        (try? readProcFile(path)).map { String(decoding: $0, as: UTF8.self) } ?? ""
    }

}
