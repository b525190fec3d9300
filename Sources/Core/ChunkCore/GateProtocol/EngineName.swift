/// The values of `gate.engine` and of chunkgate's `--engine`.
///
/// `fanotify` needs Linux 6.14, and `fuse` Linux 5.12. `loop` is `fuse` with loop devices, which `fuse` uses by itself
/// before Linux 6.12. `tree` serves whole images without EROFS, as `fuse` does where the kernel has none. `auto` takes
/// the first that works.
package enum EngineName: String, CaseIterable, Sendable {
    case auto, fanotify, fuse, loop, tree

    /// All names, for help texts.
    package static let list: String =
        allCases.dropLast().map(\.rawValue).joined(separator: ", ") + " or \(allCases[allCases.count - 1])"
}
