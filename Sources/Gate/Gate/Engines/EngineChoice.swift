import ChunkCore
import Glibc
import LinuxSystem
import ReadInterception

/// Chooses the engine of a worker.
enum EngineChoice {
    private static func type(_ name: EngineName) -> any Engine.Type {
        switch name {
        case .auto, .fanotify: FanotifyEngine.self
        case .fuse: FuseEngine.self
        case .loop: LoopEngine.self
        case .tree: TreeEngine.self
        }
    }

    /// The engine with this name. If the mounts or the kernel rule out its interface, the default of the other one.
    static func type(_ name: EngineName, needsMarks: Bool) -> any Engine.Type {
        if type(name).needsMarks == needsMarks { return type(name) }
        return needsMarks ? FanotifyEngine.self : FuseEngine.self
    }

    /// The engine of an earlier process, or a new one. While images are in use the kernel interface does not change,
    /// since their mounts belong to it.
    static func open(_ context: EngineContext) throws -> any Engine {
        let (options, kept): (GateOptions, [String: File]) = (context.options, context.kept)
        let name: EngineName = context.kernel.engine(for: options.engine)
        if kept[KeptName.group(0)] != nil { return try type(name, needsMarks: true).init(context) }
        if kept[KeptName.requests] != nil { return try type(name, needsMarks: false).init(context) }
        // This file is there if images were last mounted with device files. Living mounts need the engine that they have.
        let note = options.stateDirectory + "/gate/device-files"
        let hadFiles = Directory.exists(note)
        var usesFiles = !type(name).needsMarks
        if name == .auto {
            // When the last holder of a group is killed, its readers get zeros (law 3). With device files they get errors.
            usesFiles = try !options.hasDescriptorStore || !hasEvents(options.stateDirectory, hadFiles: hadFiles)
        }
        if usesFiles != hadFiles, mayHaveMounts(options),
            try hadFiles
                || (context.kernel.reads != .unsupported && hasEvents(options.stateDirectory, hadFiles: hadFiles))
        {
            context.log.log(
                .warning, "images may be in use: another engine takes effect at the next start with none in use",
                ["note": note])
            usesFiles = hadFiles
        }
        if hadFiles, !usesFiles { unlink(note) }
        let engine: any Engine = try type(name, needsMarks: !usesFiles).init(context)
        if usesFiles, Directory.exists(options.stateDirectory + "/gate") {
            tolerating("cannot record the engine in use") { try Directory.replaceFile(note, []) }
        }
        return engine
    }

    /// Explains the result of `open`.
    static func reason(needsMarks: Bool, _ options: GateOptions, _ kernel: KernelVerdict) -> EngineReason {
        let name = kernel.engine(for: options.engine)
        if name != options.engine { return needsMarks ? .inherited : .kernel }
        if name != .auto { return type(name).needsMarks == needsMarks ? .configured : .inherited }
        if needsMarks { return options.hasDescriptorStore ? .automatic : .inherited }
        return options.hasDescriptorStore ? .noEvents : .noDescriptorStore
    }

    /// Whether images of this state directory may be in use. Other programs' EROFS mounts do not count.
    private static func mayHaveMounts(_ options: GateOptions) -> Bool {
        guard Directory.exists(options.stateDirectory + "/gate/FORMAT") else { return false }
        let directory = StoreDirectory(root: options.stateDirectory + "/gate")
        let live = LiveImages(records: ImageRecords(directory), needsMarks: true, hasTree: { _ in false })
        guard let mounted = tolerating("cannot read the mount table", { try MountTable(directory).images }),
            let alive = tolerating("cannot list the images", { try live.all() })
        else { return true }
        return !mounted.isEmpty || !alive.isEmpty
    }

    /// Whether the kernel has pre-content events, and the file system of the state directory carries marks.
    /// Throws when that is so and something else is wrong: a slower engine would hide it.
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
        return true
    }
}
