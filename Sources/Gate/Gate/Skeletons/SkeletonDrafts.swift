import ChunkCore
import LinuxSystem
import Synchronization

/// The drafts of skeletons, from a layer's first tar header until its skeleton is built. Thread-safe.
final class SkeletonDrafts: Sendable {
    private struct State {
        /// The layers that chunkd is about to download or offer for containers, the newest last.
        var expected: [Digest] = []
        /// By layer. `since` is the time at which it was stored.
        var drafts: [Digest: (draft: SkeletonDraft, since: Monotonic?)] = [:]
        var number: Int = 0
    }

    private static let maxExpected: Int = 1024
    private static let maxDrafts: Int = 8
    /// Time for which a draft waits for containerd, which first needs the layers below.
    private static let keptMilliseconds: Int = 600_000

    private let files: SkeletonFiles
    private let inodes: InodeBudget
    /// Removing a draft waits for its thread.
    private let removals = FairPool<Int>("draft-removal", threads: 1)
    private let state = Mutex(State())

    init(files: SkeletonFiles, inodes: InodeBudget) {
        self.files = files
        self.inodes = inodes
    }

    func expect(_ layers: [Digest]) {
        state.withLock { $0.expected = ($0.expected.filter { !layers.contains($0) } + layers).suffix(Self.maxExpected) }
    }

    /// Nil unless a container is waiting for the layer.
    func begin(_ layer: Digest) -> SkeletonDraft? {
        discard(layer)
        return state.withLock { state in
            guard state.expected.contains(layer), state.drafts.count < Self.maxDrafts else { return nil }
            state.number += 1
            let draft = SkeletonDraft(at: files.draftPath(state.number)) { [files, inodes] in
                try files.requireSpace()
                try inodes.requireRoomForDraft()
            }
            state.drafts[layer] = (draft, nil)
            return draft
        }
    }

    func noteStored(_ layer: Digest) {
        state.withLock { state in
            state.expected.removeAll { $0 == layer }
            // A layer with few files leaves its place to another.
            if state.drafts[layer]?.draft.isBegun == false { state.drafts[layer] = nil }
            state.drafts[layer]?.since = .now
        }
    }

    /// The draft of a complete layer. The caller removes it.
    func take(_ layer: Digest) -> SkeletonDraft? {
        state.withLock { $0.drafts[layer]?.since == nil ? nil : $0.drafts.removeValue(forKey: layer)?.draft }
    }

    func discardUnfinished(_ layer: Digest) {
        if state.withLock({ $0.drafts[layer]?.since == nil }) { discard(layer) }
    }

    private func discard(_ layer: Digest) {
        if let draft: SkeletonDraft = state.withLock({ $0.drafts.removeValue(forKey: layer)?.draft }) { remove(draft) }
    }

    func remove(_ draft: SkeletonDraft) {
        removals.add(for: 0) { [files] in
            _ = draft.stop()
            tolerating("cannot remove the draft of a skeleton") { try files.remove(draft) }
        }
    }

    /// Removes the drafts of layers that no snapshot has taken.
    func removeUnused(isStored: (Digest) -> Bool) {
        let expired: Monotonic = .now.subtracting(milliseconds: Self.keptMilliseconds)
        let finished: [Digest: Monotonic] = state.withLock { $0.drafts.compactMapValues(\.since) }
        for (layer, since) in finished where since < expired || !isStored(layer) { discard(layer) }
    }
}
