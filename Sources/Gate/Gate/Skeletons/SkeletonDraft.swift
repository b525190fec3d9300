import ChunkModel
import ImageFormat
import LinuxSystem
import Synchronization

/// A skeleton that is written before its snapshot exists. Thread-safe.
final class SkeletonDraft: Sendable {
    private let files: SkeletonFiles
    private let name: String = StoreFiles.newPrefix + "draft-\(UInt64.random(in: 0...UInt64.max))"
    private let result = Monitor<Result<SkeletonWriter.Outcome, any Error>?>(nil)
    private let isDiscarded = Atomic(false)

    init(_ files: SkeletonFiles) { self.files = files }

    /// Call it once, since `place` waits for it.
    func write(_ bootstrap: [UInt8], devices: [UInt64], isWanted: @escaping @Sendable () -> Bool) {
        let written = Result {
            try files.write(try BootstrapTree(bootstrap, devices: devices), isLayer: true, as: name) { [self] in
                !isDiscarded.load(ordering: .sequentiallyConsistent) && isWanted()
            }
        }
        result.update { $0 = written }
        if isDiscarded.load(ordering: .sequentiallyConsistent) { discard() }
    }

    /// Waits until it is written, and makes it a snapshot's skeleton. Nil if it has failed or was discarded.
    func place(as skeleton: SkeletonName, of source: SkeletonFiles.Source) throws -> SkeletonWriter.Outcome? {
        guard case .success(let outcome)? = result.wait({ $0 }) else { return nil }
        try files.place(name, as: skeleton, of: source, bytes: outcome.bytes)
        return outcome
    }

    /// Ends the writing and removes its files. What cannot be removed goes at the next start.
    func discard() {
        isDiscarded.store(true, ordering: .sequentiallyConsistent)
        if result.withLock({ $0 != nil }) { try? files.remove(name) }
    }
}
