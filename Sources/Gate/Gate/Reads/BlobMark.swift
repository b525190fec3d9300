import LinuxSystem
import Synchronization

/// Keeps the guard of one blob on while it is needed.
///
/// A complete blob has none. It gets one back when damage is found in it. With fanotify, that raises events on a live
/// mount only if the file had a mark when EROFS opened it (docs/internals/kernel.md, law 1). So every blob is marked during its
/// mount, complete or not. Thread-safe.
final class BlobMark: Sendable {
    private let engine: any Engine
    private let blob: Blob
    /// Number of mounts under way. The mark stays until they are done.
    private let mounts = Mutex(0)

    init(_ engine: any Engine, _ blob: Blob) {
        self.engine = engine
        self.blob = blob
    }

    /// Marks files that EROFS is about to open. Call `release` after the mount, whether it succeeded or not.
    static func hold(_ marks: [BlobMark]) throws(SystemError) -> Held {
        var held: [BlobMark] = []
        do throws(SystemError) {
            for mark in marks {
                try mark.mounts.withLock { count throws(SystemError) in
                    try mark.engine.mark(mark.blob.data, in: mark.engine.shard(for: mark.blob.inode))
                    count += 1
                }
                held.append(mark)
            }
        } catch {
            Held(marks: held).release()
            throw error
        }
        return Held(marks: held)
    }

    /// Marks that stay until they are released.
    struct Held {
        fileprivate let marks: [BlobMark]

        func release() {
            for mark in marks {
                mark.mounts.withLock { $0 -= 1 }
                // A mark that stays on a complete blob costs time and no bytes. It goes at the next start.
                tolerating("mark not removed") { try mark.removeIfComplete() }
            }
        }
    }

    /// Takes the mark off a complete blob: from then on no process of ours is on its read path.
    func removeIfComplete() throws(SystemError) {
        try mounts.withLock { count throws(SystemError) in
            if count == 0, blob.isFullyCached { try engine.bypass(blob) }
        }
    }

    /// Takes over live mounts when all earlier processes were killed.
    func renew() throws(SystemError) { try mounts.withLock { _ throws(SystemError) in try engine.renew(blob) } }

    /// Makes damaged chunks absent, so that the next read of them waits for right bytes.
    func discard(_ chunks: [Int]) throws(SystemError) {
        try mounts.withLock { _ throws(SystemError) in
            // If the mark fails, the chunks are still fetched again, but not at the first read.
            defer { blob.discard(chunks) }
            try engine.intercept(blob)
        }
    }
}
