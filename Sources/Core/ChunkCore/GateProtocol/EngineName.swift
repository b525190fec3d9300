/// The values of `gate.engine` and of chunkgate's `--engine`.
///
/// `fanotify` needs Linux 6.14, and `fuse` Linux 5.12. `loop` is `fuse` with loop devices, which `fuse` uses by itself
/// before Linux 6.12. `tree` serves whole images without EROFS, as `fuse` does where the kernel has none. `auto` takes
/// the first that works and is safe.
package enum EngineName: String, CaseIterable, Sendable {
    case auto, fanotify, fuse, loop, tree

    /// All names, for help texts.
    package static let list: String =
        allCases.dropLast().map(\.rawValue).joined(separator: ", ") + " or \(allCases[allCases.count - 1])"
}

/// Why chunkgate runs the engine that it does. The numbers are those of the gate's counter.
package enum EngineReason: UInt64, CaseIterable, Sendable {
    case automatic = 1
    case configured = 2
    /// The mounts or descriptors of an earlier process need it.
    case inherited = 3
    /// The kernel test or the kernel's version rules out the wanted engine.
    case kernel = 4
    case noDescriptorStore = 5
    /// Everything else allows `fanotify`, so pre-content events were missing, or mounts needed device files.
    case noEvents = 6
}
