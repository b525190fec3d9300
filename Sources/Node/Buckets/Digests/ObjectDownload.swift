import ChunkCore
import Concurrency
import LinuxSystem
import RegistryClient

/// Reads one version of an object in parallel ranges, to learn its SHA-256. After a failure it can continue. Thread-safe.
final class ObjectDownload: Sendable {
    /// Fills a range from the store, not verified.
    typealias Source = @Sendable (RangeTarget) async throws -> Void
    /// Takes the bytes in order. It may block.
    typealias Sink = @Sendable (_ bytes: [UInt8], _ offset: UInt64) -> Void

    private static let rangeSize: UInt64 = 8 << 20

    let object: BucketObject
    let checksum: StoredChecksum?
    private let hashes: Monitor<(digest: RunningHash?, verifier: ChecksumVerifier?)>
    private let position: Monitor<UInt64> = Monitor(0)

    init(_ object: BucketObject, checksum: StoredChecksum?) {
        (self.object, self.checksum) = (object, checksum)
        hashes = Monitor((RunningHash(.sha256), checksum.flatMap(ChecksumVerifier.init)))
    }

    /// The bytes that have been hashed.
    var done: UInt64 { position.withLock { $0 } }

    /// Calls must not overlap, and none may follow one that has read the last byte.
    /// - Parameter model: the same for the objects that are needed together.
    func run(
        on work: WorkQueue, _ windows: RangeWindows, model: String, from source: @escaping Source,
        to sink: @escaping Sink
    ) async throws -> Digest {
        let size: UInt64 = object.size
        let count = Int((size + Self.rangeSize - 1) / Self.rangeSize)
        func window() -> Int { windows.window(for: object, of: model, rangesLeft: count - Int(done / Self.rangeSize)) }
        defer { windows.window(for: object, of: model, rangesLeft: 0) }
        var ranges: OrderedDownload<[UInt8]> = OrderedDownload(
            count: count, first: Int(done / Self.rangeSize), guaranteed: 1, extra: windows.extra
        ) { number in
            let start = UInt64(number) * Self.rangeSize
            let range: Range<UInt64> = start..<min(size, start + Self.rangeSize)
            let bytes: Monitor<[UInt8]> = Monitor([])
            bytes.withLock { $0.reserveCapacity(range.count) }
            try await source(RangeTarget(range, ofSize: size, isBulk: true) { piece in bytes.withLock { $0 += piece } })
            return bytes.withLock { $0 }
        }
        defer { ranges.close() }
        while let range: OrderedDownload<[UInt8]>.Piece = try await ranges.next(window: window()) {
            await work.run { [self] in
                add(range.value)
                sink(range.value, done)
                position.withLock { $0 += UInt64(range.value.count) }
            }
        }
        return try finish()
    }

    private func add(_ bytes: [UInt8]) {
        hashes.withLock { hashes in
            bytes.withUnsafeBytes { raw in
                hashes.digest?.update(raw)
                hashes.verifier?.update(raw)
            }
        }
    }

    private func finish() throws(RegistryError) -> Digest {
        if let difference: String = hashes.withLock({ $0.verifier?.finish() }) {
            throw RegistryError(
                .digestMismatch, "\(object.name) does not match the store's own checksum: \(difference)")
        }
        guard done == object.size, let digest = Digest(rawBytes: hashes.withLock { $0.digest?.finish() ?? [] }) else {
            throw RegistryError(.sizeMismatch, "\(object.name) ended after \(done) of \(object.size) bytes")
        }
        return digest
    }
}
