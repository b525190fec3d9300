import Glibc
import LinuxSystem
import PreContent

/// How the kernel makes readers wait for this process.
package enum Engine {
    /// Pre-content events of fanotify (Linux 6.14).
    case events([Group])
    /// Reads of device files on a file system in user space.
    case requests(DeviceFiles)

    /// The engine of an earlier process, or a new one. While images are in use the engine does not change, since their
    /// mounts belong to it.
    package static func open(
        _ options: GateOptions, kept: [String: File], journal: AccessJournal, log: GateLog
    ) throws -> Engine {
        var groups: [Group] = []
        while let file = kept[KeptName.group(groups.count)] { groups.append(Group(adopting: file)) }
        // A running node keeps its number of groups, since the marks belong to them.
        if !groups.isEmpty { return .events(groups) }
        if let requests = kept[KeptName.requests], let root = kept[KeptName.requestsRoot] {
            return .requests(DeviceFiles(adopting: requests, root: root, slots: RequestSlots(journal)))
        }
        // This file is there if images were last mounted with device files. Living mounts need the engine that they have.
        let note = options.stateDirectory + "/gate/device-files"
        let hadFiles = Directory.exists(note)
        var usesFiles = options.engine != .fanotify
        if options.engine == .auto { usesFiles = try !hasEvents(options.stateDirectory, hadFiles: hadFiles) }
        if usesFiles != hadFiles, mayHaveMounts(options),
            try hadFiles || hasEvents(options.stateDirectory, hadFiles: hadFiles)
        {
            log.log(
                .warning, "images may be in use: --engine takes effect at the next start with none in use",
                ["note": note])
            usesFiles = hadFiles
        }
        guard usesFiles else {
            if hadFiles { unlink(note) }
            return .events(try (0..<options.shards).map { _ throws(SystemError) in try Group() })
        }
        do throws(SystemError) {
            let files = try DeviceFiles(slots: RequestSlots(journal))
            if Directory.exists(options.stateDirectory + "/gate") { try? Directory.replaceFile(note, []) }
            return .requests(files)
        } catch {
            throw SystemError(
                error.errno, error.call, "\(error.subject): neither fanotify events (Linux 6.14) nor FUSE can be used")
        }
    }

    /// Whether images of an earlier gate may be in use.
    private static func mayHaveMounts(_ options: GateOptions) -> Bool {
        guard Directory.exists(options.stateDirectory + "/gate/FORMAT") else { return false }
        return Store.hasFileSystems() || (try? MountEntry.all())?.contains { $0.isOfImage } ?? true
    }

    /// Whether the kernel has pre-content events, EROFS takes files, and the file system of the state directory carries
    /// marks. Throws when that is so and something else is wrong: a slower engine would hide it.
    private static func hasEvents(_ stateDirectory: String, hadFiles: Bool) throws(SystemError) -> Bool {
        let path = stateDirectory + "/.events"
        defer { unlink(path) }
        do throws(SystemError) {
            let group = try Group()
            // On a full disk the file cannot be made, and any other will do.
            let file =
                (try? File(path: path, flags: O_RDWR | O_CREAT | O_NOFOLLOW))
                ?? (try? File(path: stateDirectory + "/gate/FORMAT", flags: O_RDONLY | O_NOFOLLOW))
            guard let file else { return !hadFiles }
            try group.mark(file)
        } catch  where [EINVAL, ENOSYS, EOPNOTSUPP, ENODEV].contains(error.errno) { return false }
        // The file is no image. A kernel that takes files says so; one that wants a block device says ENOTBLK.
        do throws(SystemError) { try Mount.erofs(image: path, devices: [], at: "/dev/null") } catch {
            return error.errno != ENOTBLK && Mount.hasErofs()
        }
        return true
    }

    /// The name for people.
    package var name: String {
        switch self {
        case .events: "fanotify"
        case .requests: "fuse"
        }
    }

    package var deviceFiles: DeviceFiles? { if case .requests(let files) = self { files } else { nil } }

    /// Hands everything to the keeper. The keeper counts on the engine from the last descriptor on, so it has all of it
    /// or nothing.
    package func keep(_ keeper: KeeperClient) throws(SystemError) {
        switch self {
        case .events(let groups):
            for (number, group) in groups.enumerated().reversed() {
                try keeper.store(KeptName.group(number), group.file)
            }
        case .requests(let files):
            try keeper.store(KeptName.requestsRoot, files.root)
            try keeper.store(KeptName.requests, files.channel.requests)
        }
    }
}
