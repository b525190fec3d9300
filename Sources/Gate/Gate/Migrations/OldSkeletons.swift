import ChunkCore
import Glibc
import LinuxSystem
import Synchronization

/// Removes the skeletons of release 0.5.0 once no overlay has them: docs/internals/formats/containerd.md,
/// "Snapshots of 0.5.0". They are all entries of `lower` but the links of layers. Thread-safe.
final class OldSkeletons: Sendable {
    private let root: String
    private let trash: SnapshotTrash
    /// The time of the next attempt; nil when there are none.
    private let due = Mutex<Monotonic?>(nil)

    init(_ directory: StoreDirectory, trash: SnapshotTrash) {
        root = directory.root
        self.trash = trash
    }

    private func names() throws(SystemError) -> [String] {
        try StoreFiles.names(in: root + "/lower").filter { UInt64($0) == nil }
    }

    /// Returns whether there may be any.
    func find() -> Bool {
        guard tolerating("cannot list skeletons", { try names() })?.isEmpty != true else { return false }
        due.withLock { $0 = .now }
        return true
    }

    func removeUnused() {
        guard due.withLock({ $0.map { $0 <= .now } }) == true else { return }
        let isDone: Bool? = tolerating("cannot remove skeletons", expecting: [EAGAIN]) {
            let lowers: [Substring] = try MountEntry.overlays(below: root).joined()
                .filter { $0.hasPrefix("lowerdir=") }.flatMap { $0.dropFirst("lowerdir=".count).split(separator: ":") }
            // overlayfs removes a backslash from a path.
            let used: Set<Substring> = Set(lowers.compactMap { $0.split(separator: "/").last?.filter { $0 != "\\" } })
            // Some versions of containerd replace the lower directories of a user namespace by numbered ones.
            guard !used.contains("0") else { return false }
            let directory: File = try Directory.open(root + "/lower")
            for name in try names() where !used.contains(name.filter { $0 != "\\" }[...]) {
                _ = try trash.take(name, from: directory)
            }
            return try names().isEmpty
        }
        due.withLock { $0 = isDone == true ? nil : .now.adding(milliseconds: 15_000) }
    }
}
