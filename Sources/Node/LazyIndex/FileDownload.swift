import ChunkModel
import Concurrency
import Integrity
import LinuxSystem

/// Downloads a model's file in parallel ranges. One pass verifies it and yields its chunk index.
package struct FileDownload: Sendable {
    /// Returns a range of the file, not verified.
    package typealias Source = @Sendable (_ range: Range<UInt64>, _ bypassingCaches: Bool) async throws -> [UInt8]
    /// Takes bytes that are not verified yet, in order. It may block. A second attempt starts again at offset 0.
    package typealias Sink = @Sendable (_ bytes: [UInt8], _ offset: UInt64) throws -> Void

    /// 8 requests × 8 MiB = 64 MiB of memory.
    private static let maxRequests: Int = 8
    private static let rangeSize: UInt64 = 8 << 20

    private let file: FileContent
    private let work: WorkQueue
    private let source: Source

    package init(_ file: FileContent, work: WorkQueue, source: @escaping Source) {
        (self.file, self.work, self.source) = (file, work, source)
    }

    /// Throws `FileMismatch` if the bytes are wrong even past mirrors and caches.
    package func index(passingBytesTo sink: @escaping Sink) async throws -> ChunkIndex {
        do { return try await index(bypassingCaches: false, sink) } catch is FileMismatch {
            return try await index(bypassingCaches: true, sink)
        }
    }

    private func index(bypassingCaches: Bool, _ sink: @escaping Sink) async throws -> ChunkIndex {
        let hasher: Monitor<ChainedHasher> = Monitor(ChainedHasher())
        try await withThrowingTaskGroup(of: (UInt64, [UInt8]).self) { group in
            var arrived: [UInt64: [UInt8]] = [:]
            var requested: UInt64 = 0
            for offset in stride(from: 0, to: file.size, by: Int(Self.rangeSize)) {
                try Task.checkCancellation()
                while requested < min(file.size, offset + UInt64(Self.maxRequests) * Self.rangeSize) {
                    let range: Range<UInt64> = requested..<min(file.size, requested + Self.rangeSize)
                    group.addTask { (range.lowerBound, try await source(range, bypassingCaches)) }
                    requested = range.upperBound
                }
                while arrived[offset] == nil, let (start, bytes) = try await group.next() { arrived[start] = bytes }
                let bytes: [UInt8] = arrived.removeValue(forKey: offset) ?? []
                try await work.run {
                    hasher.withLock { hasher in bytes.withUnsafeBytes { hasher.update($0) } }
                    try sink(bytes, offset)
                }
            }
        }
        return try hasher.withLock { $0 }.index(of: file)
    }
}
