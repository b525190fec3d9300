import Catalogue
import ChunkCore
import Concurrency
import FetchScheduling
import Fetching
import HTTPTransfer
import ImageFormat
import ImageState
import Integrity
import LayerPulls
import LazyIndex
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization
import Zstandard

/// Makes a repository show that it has a blob: docs/internals/access.md, "Proofs".
///
/// A tenant's own registry can list any digest, and the data would then come from this node or its peers. Thread-safe.
package final class Prover: Sendable {
    /// What the repository must serve, from the weakest to the strongest.
    package enum Strength: Sendable {
        /// A response to HEAD, or else the first byte. It shows only that these credentials may download.
        case grant(Descriptor, to: RegistryClient)
        /// The middle of each quarter of a model's file. Wrong bytes are no error, but give a key that matches no other.
        /// `hasBegun` is shared by the files of one pull: see `RegistryClient.waiting(once:_:)`.
        case samples(FileList.File, hasBegun: Monitor<Bool> = Monitor(false))
        /// The middle chunk, which must match the blob's chunk index.
        case chunk(BlobParts)
        /// All of a layer, which must match its diff ID and have at most `limit` bytes when it is decompressed.
        case whole(OCIImage.Layer, limit: UInt64)
    }

    private struct Claim: Hashable {
        let repository: String
        let blob: BlobKey
    }

    private static let grantTimeout: Duration = .seconds(5)
    private static let sampleCount: UInt64 = 4
    private static let sampleSize: UInt64 = 4096
    private static let requestSize: UInt64 = 2 << 20
    /// Limit of remembered chunks. Forgetting one costs a download.
    private static let maxProven: Int = 4096

    private let node: RegistryClient
    private let puller: LayerPuller
    private let proven: Mutex<Set<Claim>> = Mutex([])

    var layers: KnownLayers { puller.layers }
    private var work: WorkQueue { puller.work }

    package init(_ registry: RegistryClient, _ puller: LayerPuller) { (node, self.puller) = (registry, puller) }

    /// Throws unless the repository serves what the strength requires. It may be slow on purpose, so hold no lock.
    /// - Parameter manifest: the request, whose credentials are used; nil for the node's own.
    /// - Returns: the bytes of `samples`, and otherwise none.
    @discardableResult
    package func prove(_ strength: Strength, at origin: Reference, for manifest: ResolvedManifest? = nil) async throws
        -> [UInt8]
    {
        let registry: RegistryClient = node.acting(for: manifest?.request.requester)
        switch strength {
        case .grant(let blob, let client): try await Self.ask(client, for: blob, at: origin)
        case .samples(let file, let hasBegun): return try await Self.sample(file, at: origin, registry, hasBegun)
        case .chunk(let blob):
            let claim: Claim = Claim(repository: origin.name, blob: blob.key)
            if proven.withLock({ $0.contains(claim) }) { break }
            try await check(blob, at: origin, registry)
            proven.withLock { proven in
                if proven.count >= Self.maxProven { proven = [] }
                proven.insert(claim)
            }
        case .whole(let layer, let limit):
            try await puller.prove(layer, from: puller.source(origin, for: manifest, peers: nil), limit: limit)
        }
        return []
    }

    private static func ask(_ registry: RegistryClient, for blob: Descriptor, at origin: Reference) async throws {
        let timeout = RegistryError(.unreachable, "no host grants a layer of \(origin.name) in time")
        try await withTimeout(grantTimeout, throwing: timeout) {
            try await RegistryClient.$retriesEnd.withValue(.now) {
                do { _ = try await registry.blobSize(blob.digest, of: origin) } catch let error as RegistryError
                    where !error.isOutage
                {
                    // A redirect may be signed for GET alone.
                    try await registry.proveAccess(to: blob, of: origin)
                }
            }
        }
    }

    /// The middle of each quarter, since headers are easy to guess; or all of a small file.
    static func samples(ofSize size: UInt64) -> [Range<UInt64>] {
        guard size > sampleCount * sampleSize else { return [0..<size] }
        let part: UInt64 = size / sampleCount
        return (0..<sampleCount).map { number in
            let start: UInt64 = number * part + (part - sampleSize) / 2
            return start..<start + sampleSize
        }
    }

    private static func sample(
        _ file: FileList.File, at origin: Reference, _ registry: RegistryClient, _ hasBegun: Monitor<Bool>
    ) async throws -> [UInt8] {
        let blob = Descriptor(mediaType: "", digest: file.digest, size: file.size)
        let parts: [[UInt8]] = try await samples(ofSize: file.size).concurrentMap { range in
            if let data = file.data { return data }
            return try await RegistryClient.waiting(once: hasBegun) { () throws(RegistryError) in
                try await registry.blob(blob, range: range, of: origin, bypassingCaches: false)
            }
        }
        return Array(parts.joined())
    }

    private func check(_ blob: BlobParts, at origin: Reference, _ registry: RegistryClient) async throws {
        let layout: BlobLayout = blob.description.layout
        guard layout.index.count > 0 else { return }
        // The choice is fixed, so that retries cannot find a chunk that the tenant happens to know.
        let chunk: Int = layout.index.count / 2
        for isRetry in [false, true] {
            let isServed: Bool = try await LargeWindow.claiming(for: origin.name) {
                try await serves(chunk, of: blob, origin, registry, $0, isRetry: isRetry)
            }
            if isServed { return }
        }
        throw RegistryError(
            .digestMismatch,
            "\(origin.name) serves data for \(blob.description.storedDigest) that does not match the image")
    }

    /// A retry bypasses caches and gzip checkpoints, since either may be at fault.
    private func serves(
        _ chunk: Int, of blob: BlobParts, _ origin: Reference, _ registry: RegistryClient, _ window: LargeWindow,
        isRetry: Bool
    ) async throws -> Bool {
        let (layout, stored): (BlobLayout, Descriptor) = (blob.description.layout, blob.description.stored)
        let planned: Range<UInt64> = layout.storedRange(of: chunk..<chunk + 1)
        func read(_ range: Range<UInt64>) async throws -> [UInt8] {
            try await registry.blob(stored, range: range, of: origin, bypassingCaches: isRetry)
        }
        guard case .archive(let compression) = blob.description.form else {
            let bytes: [UInt8] = try await read(planned)
            return await work.run { (try? Self.verify(bytes, layout.index[chunk], isFrame: layout.hasFrames)) != nil }
        }
        var rest: Range<UInt64> = isRetry ? 0..<stored.size : planned
        let data: LayerData = try await layers.data(of: blob.key.blob)
        let pair = LayerPair(stored: stored.digest, content: blob.key.blob)
        let checkpoints: KnownLayers.Checkpoints? = rest.lowerBound == 0 ? nil : await layers.checkpoints(of: pair)
        let reader: LayerReader? = await work.run {
            try? LayerSource.reader(
                chunk..<chunk + 1, layout, compression, data,
                at: checkpoints.map { ($0, $0.table.checkpoint(of: chunk)) },
                isChecked: true, claiming: window)
        }
        guard let reader else { return false }
        while !reader.isComplete, !rest.isEmpty {
            let end: UInt64 = min(rest.upperBound, rest.lowerBound + Self.requestSize)
            reader.decoder.add(try await read(rest.lowerBound..<end))
            rest = end..<rest.upperBound
            do { _ = try await work.run { try reader.pass { _ in .continue } } } catch {
                if error is LargeWindow.Unavailable { throw error }
                return false
            }
        }
        return reader.isComplete
    }

    private static func verify(_ stored: [UInt8], _ entry: ChunkIndex.Entry, isFrame: Bool) throws {
        var raw: [UInt8] = isFrame ? [UInt8](repeating: 0, count: entry.size) : stored
        if isFrame {
            try stored.withUnsafeBytes { frame in
                try raw.withUnsafeMutableBytes { try FrameDecompressor().decompress(frame, into: $0) }
            }
        }
        try raw.withUnsafeBytes { _ = try VerifiedChunk(checking: $0, against: entry) }
    }
}
