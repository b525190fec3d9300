import Glibc
import LinuxSystem
import PreContent
import Synchronization

/// The means by which the kernel asks this process before a read of a blob.
enum BlobGuard {
    /// A mark on the blob's file.
    case mark(Group)
    /// A device file in place of the blob's own. A loop device can be moved from one to the other under a live mount.
    case devices(DeviceFiles)

    /// Makes reads of live mounts come to this process.
    func begin(_ blob: Blob) throws(SystemError) {
        switch self {
        case .mark(let group): try group.mark(blob.data)
        // The kernel has another name for a file that was moved or deleted.
        case .devices: try move(blob, from: [blob.path, try blob.reader.path()], toItself: false)
        }
    }

    /// Lets reads of live mounts go straight to the blob's file.
    func end(_ blob: Blob) throws(SystemError) {
        switch self {
        case .mark(let group): try group.unmark(blob.data)
        case .devices: try move(blob, from: ["/" + blob.deviceName], toItself: true)
        }
    }

    /// Gives loop devices the files of this process, in place of those that went with an earlier one.
    func renew(_ blob: Blob) throws(SystemError) {
        try move(blob, from: ["/" + blob.deviceName], toItself: blob.isGraduated)
    }

    /// Gives the loop devices on the files `old` the blob's own file, or its device file.
    private func move(_ blob: Blob, from old: [String], toItself: Bool) throws(SystemError) {
        guard case .devices(let files) = self else { return }
        // The blob's file is opened by its descriptor, since another file may have its name by now.
        let new = toItself ? "/proc/self/fd/\(blob.reader.descriptor)" : files.path(blob.deviceName)
        for (number, path) in try LoopDevice.all() where old.contains(path) {
            if !toItself { files.noteLoopDevices() }
            try Thread.aside { () throws(SystemError) in
                try LoopDevice.change(number, to: try File(path: new, flags: O_RDONLY))
            }
        }
    }
}

extension Blob {
    /// The name of the blob's device file. No other blob on this machine has it.
    var deviceName: String { "chunkd-\(inode.device)-\(inode.inode)" }
}

/// Keeps the guard of one blob on while it is needed.
///
/// A complete blob has none. It gets one back when damage is found in it. With fanotify, that raises events on a live
/// mount only if the file had a mark when EROFS opened it (docs/internals/kernel.md, law 1). So every blob is marked during its
/// mount, complete or not. Thread-safe.
final class BlobMark: Sendable {
    private let means: BlobGuard
    private let blob: Blob
    /// Number of mounts under way. The mark stays until they are done.
    private let mounts = Mutex(0)

    init(_ means: BlobGuard, _ blob: Blob) {
        self.means = means
        self.blob = blob
    }

    /// Marks files that EROFS is about to open. Call `release` after the mount, whether it succeeded or not.
    static func hold(_ marks: [BlobMark]) throws(SystemError) -> Held {
        var held: [BlobMark] = []
        do throws(SystemError) {
            for mark in marks {
                try mark.mounts.withLock { count throws(SystemError) in
                    if case .mark(let group) = mark.means { try group.mark(mark.blob.data) }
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
                try? mark.removeIfComplete()
            }
        }
    }

    /// Takes the mark off a complete blob: from then on no process of ours is on its read path.
    func removeIfComplete() throws(SystemError) {
        try mounts.withLock { count throws(SystemError) in
            if count == 0, blob.isGraduated { try means.end(blob) }
        }
    }

    /// Takes over live mounts when all earlier processes were killed.
    func renew() throws(SystemError) { try mounts.withLock { _ throws(SystemError) in try means.renew(blob) } }

    /// Makes damaged chunks absent, so that the next read of them waits for right bytes.
    func discard(_ chunks: [Int]) throws(SystemError) {
        try mounts.withLock { _ throws(SystemError) in
            // If the mark fails, the chunks are still fetched again, but not at the first read.
            defer { blob.discard(chunks) }
            try means.begin(blob)
        }
    }
}
