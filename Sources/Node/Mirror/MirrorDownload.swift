import Concurrency
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization

/// One blob that is being downloaded, for any number of requests. Thread-safe.
///
/// Bytes from the registry are readable as they arrive: the client would get the same ones there, and verifies them
/// itself. The last byte is withheld until the whole blob is verified. Bytes from a peer do not pass through this sink,
/// so they are readable only after that.
final class MirrorDownload: BlobSink, Hashable {
    /// The reason of a failure. The raw value is a metric label. Closed set.
    enum Failure: String, Error, Sendable, CaseIterable {
        case registry
        /// The repository does not have the blob.
        case missing
        /// The registry refused the credentials.
        case denied
        case wrongBytes = "wrong_bytes"
        /// The file could not be written.
        case disk
        case stopping

        /// Its label in metrics.
        var reason: String { (self == .missing ? .registry : self).rawValue }
    }

    private struct State {
        /// The registry writes to the first. Peers write to the last.
        var drafts: [BlobCache.Draft] = []
        var readable: UInt64 = 0
        var isOver: Bool = false
    }

    private static let syncBytes: UInt64 = 16 << 20

    let blob: Descriptor
    /// The `HOST[:PORT]/REPOSITORY` that it is downloaded for.
    let repository: String
    private let state: Mutex<State> = Mutex(State())
    private let progress: Signal = Signal()

    init(_ blob: Descriptor, repository: String) { (self.blob, self.repository) = (blob, repository) }

    static func == (left: MirrorDownload, right: MirrorDownload) -> Bool { left === right }
    func hash(into hasher: inout Hasher) { hasher.combine(blob.digest) }

    func add(_ draft: BlobCache.Draft) { state.withLock { $0.drafts.append(draft) } }

    /// The draft that was added last. Traps without one.
    var draft: BlobCache.Draft { state.withLock { $0.drafts[$0.drafts.count - 1] } }

    var isRewritable: Bool { false }

    /// This runs on the mirror's own transfer thread, so a slow disk delays no other transfers.
    func writeAll(_ bytes: UnsafeRawBufferPointer, at offset: UInt64) throws(SystemError) {
        try draft.file.writeAll(bytes, at: offset)
        state.withLock { $0.readable = min(offset + UInt64(bytes.count), blob.size - 1) }
        progress.wake()
    }

    /// Syncs the registry's bytes as they arrive, so that the last byte does not wait for all of them to reach the disk.
    /// Returns when it is cancelled.
    func syncAlong(on disk: WorkQueue) async throws {
        var synced: UInt64 = 0
        while let (file, end) = await partialBytes(from: synced + Self.syncBytes), !Task.isCancelled {
            try await disk.run { try file.dataSync() }
            synced = end
        }
    }

    /// Releases the drafts, which deletes those that were not committed.
    func end() {
        state.withLock { $0 = State(isOver: true) }
        progress.wake()
    }

    /// Waits until the registry's byte at `offset` is readable. Nil when the download has ended, or the task is
    /// cancelled.
    func partialBytes(from offset: UInt64) async -> (file: File, end: UInt64)? {
        await progress.wait { state.withLock { $0.readable > offset || $0.isOver } }
        let (file, readable): (File?, UInt64) = state.withLock { ($0.drafts.first?.file, $0.readable) }
        guard let file, readable > offset else { return nil }
        return (file, readable)
    }
}
