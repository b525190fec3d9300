import ChunkCore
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
        var download: OrderedDownload<[UInt8]> = OrderedDownload(
            count: file.size == 0 ? 0 : Int((file.size - 1) / Self.rangeSize) + 1, guaranteed: Self.maxRequests
        ) { number in
            let start: UInt64 = UInt64(number) * Self.rangeSize
            return try await source(start..<min(file.size, start + Self.rangeSize), bypassingCaches)
        }
        defer { download.close() }
        while let piece = try await download.next(window: Self.maxRequests) {
            try await work.run {
                hasher.withLock { hasher in piece.value.withUnsafeBytes { hasher.update($0) } }
                try sink(piece.value, UInt64(piece.number) * Self.rangeSize)
            }
        }
        return try hasher.withLock { $0 }.index(of: file)
    }
}
