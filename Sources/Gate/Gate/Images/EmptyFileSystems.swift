import Glibc
import LinuxSystem
import Synchronization

/// Empty file systems at `empty/0`, `empty/1` and so on, which all overlays share as their last lower directories.
///
/// overlayfs numbers the lower file systems from 1, and puts that number into as many top bits of an inode number as the
/// last one needs (docs/internals/kernel.md, law 33). If empty ones fill the count up to the next power of two, only the
/// last of them has bit 63. They outlive this process, and an overlay needs them only while it is being mounted.
/// Thread-safe.
final class EmptyFileSystems: Sendable {
    /// Numbers of empty file systems.
    struct Padding {
        /// The fewest that clear bit 63.
        var needed = 0
        /// A number that does so too, and is the same for most stacks. BuildKit compares the lower directories of two.
        var uniform = 0
    }

    /// Their directory in the store.
    static let name: String = "empty"
    /// The uniform number for up to 31 file systems.
    private static let minUniform: Int = 16

    private let root: String
    private let changing = Mutex(())

    init(_ directory: StoreDirectory) { root = "\(directory.root)/\(Self.name)" }

    /// Mounts those that an overlay with `count` other lower file systems can use. After an error it has to do without.
    func provide(below count: Int) -> Padding {
        let power = 1 << (Int.bitWidth - count.leadingZeroBitCount)
        let padding = Padding(needed: power - count, uniform: max(Self.minUniform, power / 2))
        let done: Void? = tolerating("no empty file systems: inode numbers exceed 2^63") {
            try changing.withLock { _ throws(SystemError) in
                for number in 0..<padding.uniform where !Mount.isMountPoint("\(root)/\(number)") { try add(number) }
            }
        }
        return done == nil ? Padding() : padding
    }

    /// Unlike ramfs, tmpfs has a UUID, without which the layers of `LayerTrees` would lose theirs to it (law 34).
    private func add(_ number: Int) throws(SystemError) {
        let target = "\(root)/\(number)"
        for path in [root, target] { try Directory.create(path, mode: 0o700) }
        let flags = UInt(MS_RDONLY | MS_NOSUID | MS_NODEV | MS_NOEXEC)
        try retrying("mount", target) { mount("chunkd-empty", target, "tmpfs", flags, "size=4k,mode=755") }
    }

    func removeAll() {
        changing.withLock { _ in
            tolerating("cannot remove the empty file systems") {
                for name in try StoreFiles.names(in: root) {
                    while Mount.isMountPoint("\(root)/\(name)") { try Mount.unmount("\(root)/\(name)", lazily: true) }
                }
                try Directory.removeFlat(root)
            }
        }
    }
}
