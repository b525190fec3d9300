import ChunkCore
import Concurrency
import ImageFormat
import Integrity
import OCISpec
import RegistryClient
import Synchronization

/// Reads and verifies the parts of a lazy index, with one request for each pack. It keeps what it has downloaded in
/// memory. Thread-safe.
package final class IndexPartReader: Sendable {
    /// Returns a whole blob, verified, of at most so many bytes.
    package typealias BlobSource = @Sendable (_ blob: Descriptor, _ limit: Int) async throws -> [UInt8]
    /// Returns a range of a pack, not verified.
    private typealias RangeSource =
        @Sendable (_ pack: Descriptor, _ range: Range<UInt64>, _ bypassingCaches: Bool) async throws -> [UInt8]

    private struct Download: Hashable {
        let pack: Digest
        let range: Range<UInt64>
        let bypassesCaches: Bool
    }

    private let locations: [Digest: LazyIndex.Location]
    /// For each pack, the range from the first to the last wanted part.
    private let spans: [Digest: Range<UInt64>]
    private let blob: BlobSource
    private let range: RangeSource
    private let flights: SingleFlight<Download, [UInt8]> = SingleFlight(idleTimeout: .zero)
    /// The outcome of each download. A failed one is not repeated for the other parts of its pack.
    private let results: Mutex<[Download: Result<[UInt8], any Error>]> = Mutex([:])

    /// Reads from a repository. `wanted` are the parts that will be read; nil stands for all.
    package convenience init(
        _ index: LazyIndex, wanted: [Descriptor]? = nil, in repository: Reference, _ registry: RegistryClient
    ) {
        self.init(
            index, wanted: wanted, blob: { try await registry.blob($0, of: repository, limit: $1) },
            range: { try await registry.blob($0, range: $1, of: repository, bypassingCaches: $2) })
    }

    /// Reads from a store of whole blobs, such as an OCI layout.
    package convenience init(_ index: LazyIndex, blob: @escaping BlobSource) {
        self.init(index, wanted: nil, blob: blob) { pack, range, _ in
            Array(try await blob(pack, Int(pack.size)).dropFirst(Int(range.lowerBound)).prefix(range.count))
        }
    }

    private init(_ index: LazyIndex, wanted: [Descriptor]?, blob: @escaping BlobSource, range: @escaping RangeSource) {
        var spans: [Digest: Range<UInt64>] = [:]
        for part in wanted ?? index.layers.values.flatMap(\.parts) {
            // Only a pack of limited size has several parts, and the size of a single part is checked when it is read.
            guard let at = index.locations[part.digest], at.pack.size <= PackTable.maxSharedSize else { continue }
            let known: Range<UInt64> = spans[at.pack.digest] ?? at.range
            spans[at.pack.digest] =
                min(known.lowerBound, at.range.lowerBound)..<max(known.upperBound, at.range.upperBound)
        }
        (locations, self.spans, self.blob, self.range) = (index.locations, spans, blob, range)
    }

    /// A part of at most `limit` bytes. After wrong bytes it is downloaded once more, past mirrors and caches.
    @Sendable package func read(_ part: Descriptor, limit: Int) async throws -> [UInt8] {
        guard let at = locations[part.digest] else { return try await blob(part, limit) }
        guard at.range.count <= limit else {
            throw RegistryError(.tooLarge, "part \(part.digest.short) has \(at.range.count) bytes, limit \(limit)")
        }
        let span: Range<UInt64> =
            spans[at.pack.digest].flatMap { at.range.clamped(to: $0) == at.range ? $0 : nil } ?? at.range
        var found: Digest = part.digest
        for bypassesCaches in [false, true] {
            let all: [UInt8] = try await download(at.pack, span, bypassesCaches: bypassesCaches)
            let bytes: [UInt8] = Array(all.dropFirst(Int(at.range.lowerBound - span.lowerBound)).prefix(at.range.count))
            found = SHA256.hash(bytes)
            if found == part.digest { return bytes }
        }
        throw RegistryError(
            .digestMismatch, "a part of pack \(at.pack.digest.short) hashes to \(found), expected \(part.digest)")
    }

    private func download(_ pack: Descriptor, _ span: Range<UInt64>, bypassesCaches: Bool) async throws -> [UInt8] {
        let key: Download = Download(pack: pack.digest, range: span, bypassesCaches: bypassesCaches)
        return try await flights.run(key) { [self] in
            if let result = results.withLock({ $0[key] }) { return try result.get() }
            let result: Result<[UInt8], any Error>
            do { result = .success(try await range(pack, span, bypassesCaches)) } catch { result = .failure(error) }
            results.withLock { $0[key] = result }
            return try result.get()
        }
    }
}
