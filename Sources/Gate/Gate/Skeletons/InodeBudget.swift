import Glibc
import LinuxSystem
import Synchronization

/// The inodes that skeletons may take. A tenth of the file system's stay free, which is twice the kubelet's threshold
/// for evicting pods. Thread-safe.
final class InodeBudget: Sendable {
    struct Inodes {
        let free: UInt64
        /// 0 on a file system without a limit, such as btrfs.
        let total: UInt64
    }

    private static let keptPercent: UInt64 = 10

    private let measure: @Sendable () throws(SystemError) -> Inodes
    /// The inodes that each running build has yet to create.
    private let reserved: Mutex<[SkeletonName: UInt64]> = Mutex([:])

    init(measure: @escaping @Sendable () throws(SystemError) -> Inodes) { self.measure = measure }

    /// For the file system of a directory.
    convenience init(at path: String) {
        self.init { () throws(SystemError) in
            var status = statvfs()
            try retrying("statvfs", path) { statvfs(path, &status) }
            return Inodes(free: UInt64(status.f_ffree), total: UInt64(status.f_files))
        }
    }

    /// Throws unless a skeleton fits beside the rest of the running builds. Call `release` after its build.
    func reserve(_ count: UInt64, for name: SkeletonName) throws(StoreError) {
        try reserved.withLock { reserved throws(StoreError) in
            try require(count, besides: reserved.values.reduce(0, +))
            reserved[name] = count
        }
    }

    /// Notes that a build is about to create some of its inodes. Throws if too few are left, since containers take
    /// inodes too, and the maker of a native image can state a false count.
    func spend(_ count: UInt64, for name: SkeletonName) throws(StoreError) {
        reserved.withLock { reserved in reserved[name] = reserved[name].map { $0 - min($0, count) } }
        try require(0, besides: 0)
    }

    /// A draft does not know its size, so it ends long before the limit.
    func requireRoomForDraft() throws(StoreError) {
        let inodes: Inodes = try attempt("count free inodes", measure)
        try require(inodes.total / 100 * Self.keptPercent, besides: reserved.withLock { $0.values.reduce(0, +) })
    }

    func release(_ name: SkeletonName) { reserved.withLock { $0[name] = nil } }

    private func require(_ count: UInt64, besides others: UInt64) throws(StoreError) {
        let inodes: Inodes = try attempt("count free inodes", measure)
        let kept: UInt64 = inodes.total / 100 * Self.keptPercent
        guard inodes.total > 0, inodes.free < kept + others + count else { return }
        let needs: String = count == 0 ? "" : "; it needs \(count), and other skeletons \(others)"
        throw StoreError(
            .diskFull,
            "too few inodes: \(inodes.free) of \(inodes.total) are free, and chunkgate leaves \(Self.keptPercent)% to "
                + "others\(needs). Remove unused images, or use a file system with more inodes", errno: ENOSPC)
    }
}
