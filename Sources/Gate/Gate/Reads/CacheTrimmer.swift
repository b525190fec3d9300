import ChunkCore
import LinuxSystem
import Synchronization

/// The part of one blob's page cache that its mounts have copied. Thread-safe.
final class CopiedPages: Sendable {
    fileprivate struct State {
        var windows: CopiedWindows
        var isShared: Bool = false
        /// Whether the blob's mark must be removed when its readers stop advancing.
        var isUnmarkingDeferred: Bool = false
    }

    fileprivate let state: Mutex<State>
    private let handle: UInt32
    private let trimmer: CacheTrimmer

    init(handle: UInt32, fileSize: UInt64, trimmer: CacheTrimmer) {
        state = Mutex(State(windows: CopiedWindows(fileSize: fileSize)))
        (self.handle, self.trimmer) = (handle, trimmer)
    }

    /// Notes a read of a mount that was allowed. It touches no file.
    func noteRead(_ bytes: Range<UInt64>) {
        if state.withLock({ $0.windows.noteRead(bytes, now: .now) }) { trimmer.follow(handle) }
    }

    /// Notes that this process has read the whole file.
    func noteReloaded() { if state.withLock({ $0.windows.noteReloaded(now: .now) }) { trimmer.follow(handle) } }

    /// Notes that chunkd serves the blob to peers.
    func noteShared() { state.withLock { $0.isShared = true } }

    /// Whether a complete blob keeps its mark for now. A download can finish long before its reader, whose remaining
    /// reads would be invisible without the mark. `CacheTrimmer` removes the mark when the reader stops.
    func deferUnmarking() -> Bool {
        state.withLock { state in
            state.isUnmarkingDeferred = trimmer.keepsMarks && state.windows.isAdvancing(now: .now)
            return state.isUnmarkingDeferred
        }
    }
}

/// Drops the pages of backing files behind readers of large files, so that their bytes are cached once
/// (docs/internals/kernel.md, law 27).
///
/// The gate does not see reads of a blob that has lost its mark, or that a loop device reads directly, so it drops
/// nothing for them.
final class CacheTrimmer: Sendable {
    /// Time between two looks at the streams. A reader of 1 GB/s advances by 20 MB.
    private static let intervalMilliseconds: Int = 20

    /// Whether a stream defers the removal of its blob's mark. With FUSE it must not: that would keep a complete image
    /// dependent on this process.
    fileprivate let keepsMarks: Bool
    /// The handles of the blobs that have a stream.
    private let streams: Monitor<Set<UInt32>> = Monitor([])

    init(keepsMarks: Bool) { self.keepsMarks = keepsMarks }

    fileprivate func follow(_ handle: UInt32) { streams.update { _ = $0.insert(handle) } }

    func start(blobs: BlobTable, syncer: Syncer) throws(SystemError) {
        try Thread.start("page-cache") { [self] in
            while true {
                let handles: Set<UInt32> = streams.wait { $0.isEmpty ? nil : exchange(&$0, with: []) } ?? []
                let remaining: Set<UInt32> = handles.filter { handle in
                    blobs[handle].map { trim($0, syncer: syncer) } ?? false
                }
                streams.withLock { $0.formUnion(remaining) }
                _ = streams.wait(until: .now.adding(milliseconds: Self.intervalMilliseconds)) { _ -> Bool? in nil }
            }
        }
    }

    /// Drops what is due. Returns whether the stream goes on.
    private func trim(_ open: OpenBlob, syncer: Syncer) -> Bool {
        let (blob, pages): (Blob, CopiedPages) = (open.blob, open.copied)
        while let range = pages.state.withLock({ $0.windows.due(now: .now, isShared: $0.isShared) }) {
            // A window with an absent chunk waits for no sync, so it is skipped.
            if !blob.dropCacheIfDurable(range), blob.resident.containsAll(blob.boundaries.chunks(covering: range)) {
                syncer.hurry()
                break
            }
            pages.state.withLock { $0.windows.removeDue() }
        }
        let (isStreaming, endsDeferral): (Bool, Bool) = pages.state.withLock { state in
            let isOver: Bool = !state.windows.isAdvancing(now: .now)
            return (state.windows.isStreaming, isOver && exchange(&state.isUnmarkingDeferred, with: false))
        }
        if endsDeferral, blob.isFullyCached { syncer.markFullyCached(open) }
        return isStreaming
    }
}
