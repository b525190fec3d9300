import ChunkCore
import FetchScheduling
import OCISpec

/// Running recordings of the chunks that readers access first, by their number.
struct Recordings {
    private var all: [UInt64: (blobs: [BlobID], recorder: AccessRecorder, isPassive: Bool)] = [:]

    /// A passive recording only observes: chunks are fetched ahead as usual.
    mutating func start(_ id: UInt64, of blobs: [BlobID], isPassive: Bool = false) {
        let maxRuns: Int = isPassive ? LearnedTrace.maxChunks : AccessTrace.maxRuns
        all[id] = (blobs, AccessRecorder(blobs: blobs, maxRuns: maxRuns), isPassive)
    }

    mutating func end(_ id: UInt64) { all[id] = nil }

    /// Whether a recording forbids fetching chunks of this blob ahead.
    func covers(_ blob: BlobID) -> Bool { all.values.contains { !$0.isPassive && $0.recorder.covers(blob) } }

    mutating func noteAccess(_ key: ChunkKey) {
        for id in all.keys { all[id]?.recorder.access(key) }
    }

    func recorded(_ id: UInt64, _ blobTable: FetchBlobTable) -> FetchEventQueue.Recorded {
        guard let recording = all[id] else { return .init() }
        var out = FetchEventQueue.Recorded()
        out.chunks = recording.recorder.count
        out.isFull = recording.recorder.isFull
        out.isComplete = recording.blobs.allSatisfy { blobTable[$0].isComplete }
        for run in recording.recorder.runs {
            guard let number = recording.blobs.firstIndex(of: run.blob) else { continue }
            out.runs.append(AccessTrace.Run(blob: number, chunks: run.chunks))
            if let layout = blobTable[run.blob].description?.layout, run.chunks.upperBound <= layout.index.count {
                out.bytes += UInt64(layout.rawRange(of: run.chunks).count)
            }
        }
        return out
    }
}
