import Glibc
import ImageFormat
import LinuxSystem

/// Mounts images as EROFS, and sets their read-ahead. One mount at a time: the number in /sys/class/bdi/erofs-N of a new
/// mount is found by looking before and after it.
struct ErofsMounter {
    let readAheadKiB: Int
    let kernel: KernelVerdict
    let log: GateLog
    var spreadForm: SpreadImage.Form

    /// Read-ahead of a complete model on loop devices. Nothing below them reads ahead, and nothing is downloaded for it.
    private static let directReadAheadKiB: Int = 16 << 10

    /// A failed mount on loop devices.
    struct LoopFailure: Error {
        let cause: SystemError
        /// Whether a loop device could not be set up. Otherwise the files or the mount itself failed.
        let hasNoDevice: Bool
    }

    /// The metadata of a mount.
    private struct Source {
        let path: String
        let target: String
        let isNested: Bool
        /// The last devices. `LiveImages` recognizes a living file system by its open bootstrap.
        let heldFiles: [String]

        init(_ image: StoredImage, _ form: SpreadImage.Form) {
            path = image.sourcePath
            target = image.mountPath
            isNested = image.isSpread && form == .nested
            heldFiles = image.isSpread ? [image.bootstrapPath] : []
        }

        /// Calls `body` with the path of the file to mount. An outer image is in no mount table, and ends with the
        /// last user of that file. It needs a loop device, since EROFS takes no file of a file-backed mount.
        func open<Value>(
            _ device: (File, _ isDirect: Bool) throws(SystemError) -> LoopDevice,
            _ body: (String) throws(SystemError) -> Value
        ) throws(SystemError) -> Value {
            guard isNested else { return try body(path) }
            let loop: LoopDevice = try device(try File(path: path, flags: O_RDONLY | O_NOFOLLOW), false)
            let outer: File = try Mount.detachedErofs(image: loop.path, devices: [])
            defer { withExtendedLifetime((loop, outer)) {} }
            return try body("/proc/thread-self/fd/\(outer.descriptor)/\(SpreadImage.fileName)")
        }
    }

    /// Gives EROFS the files as its devices. ENOTBLK if it takes no files (before Linux 6.12), or failed the kernel test.
    /// Every file-backed mount of an image is made here.
    func mount(_ image: StoredImage, files: [String], for engine: some Engine) throws(SystemError) {
        guard kernel.allowsFileMounts else {
            throw SystemError(ENOTBLK, "mount", "file-backed EROFS is missing or unsafe on this kernel")
        }
        let before = Set(try Self.bdiNames())
        let source = Source(image, spreadForm)
        try engine.aside { () throws(SystemError) in
            try source.open(LoopDevice.init) { path throws(SystemError) in
                try Mount.erofs(image: path, devices: files + source.heldFiles, at: source.target)
            }
        }
        let new = try Self.bdiNames().filter { !before.contains($0) }
        if new.count == 1 { setReadAhead("/sys/class/bdi/\(new[0])/read_ahead_kb", to: readAheadKiB) }
    }

    /// Gives EROFS a loop device for each file. The files may be device files (docs/internals/kernel.md, law 24).
    func mount(_ image: StoredImage, loopsOn paths: [String], isDirect: Bool = true) throws(LoopFailure) {
        let source = Source(image, spreadForm)
        let hasNoDevice: Monitor<Bool> = Monitor(false)
        @Sendable func device(on file: File, isDirect: Bool) throws(SystemError) -> LoopDevice {
            do throws(SystemError) { return try LoopDevice(on: file, isDirect: isDirect) } catch {
                hasNoDevice.withLock { $0 = true }
                throw error
            }
        }
        do throws(SystemError) {
            let number = try Thread.aside { () throws(SystemError) -> Int in
                try source.open(device) { path throws(SystemError) in
                    // The windows of a nested image overlap, so its file must not be read ahead and cached.
                    let file = try File(path: path, flags: O_RDONLY | O_NOFOLLOW)
                    let first = try device(on: file, isDirect: source.isNested)
                    let loops: [LoopDevice] = try (paths + source.heldFiles).map { path throws(SystemError) in
                        try device(on: try File(path: path, flags: O_RDONLY), isDirect: isDirect)
                    }
                    // A device is detached when it is closed, and the optimizer releases an array after its last use.
                    defer { withExtendedLifetime(loops) {} }
                    try Mount.erofs(image: first.path, devices: loops.map(\.path), at: source.target)
                    return first.number
                }
            }
            // EROFS reads ahead as its first device says.
            let window: Int = image.isReadDirectly ? max(readAheadKiB, Self.directReadAheadKiB) : readAheadKiB
            setReadAhead("/sys/block/loop\(number)/queue/read_ahead_kb", to: window)
            // The download has left pages that the mount will not use.
            if image.isReadDirectly { for blob in image.blobs { blob.data.dropCache() } }
        } catch { throw LoopFailure(cause: error, hasNoDevice: hasNoDevice.withLock { $0 }) }
    }

    private static func bdiNames() throws(SystemError) -> [String] {
        try Directory.names("/sys/class/bdi").filter { $0.hasPrefix("erofs-") }
    }

    private func setReadAhead(_ path: String, to kibibytes: Int) {
        do throws(SystemError) {
            try File(path: path, flags: O_WRONLY).writeAll(Array("\(kibibytes)\n".utf8), at: 0)
        } catch {
            // With a read-only /sys, reads are slower but their bytes are right.
            log.log(.warning, "read-ahead not set", ["error": "\(error)"])
        }
    }
}

extension ErofsMounter {
    init(_ context: EngineContext) {
        self.init(
            readAheadKiB: context.options.readAheadKiB, kernel: context.kernel, log: context.log,
            spreadForm: context.kernel.hasMetabox ? .metabox : .nested)
    }
}
