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
import OCISpec
import RegistryClient
import Synchronization
import Zstandard

/// Makes a volume's repository serve one chunk of each tar layer and native blob: docs/operate/security.md, "Models".
///
/// A tenant's own registry can list any digest, and the data would then come from this node or its peers. Thread-safe.
package final class OriginChallenge: Sendable {
    /// Proof that a request has passed `check`.
    struct Proof: Sendable {
        fileprivate let reference: Reference
    }

    private struct Claim: Hashable {
        let repository: String
        let blob: BlobKey
    }

    private static let blobsAtOnce: Int = 4
    private static let requestSize: UInt64 = 2 << 20
    /// Limit of remembered results. Forgetting one costs a chunk.
    private static let maxProven: Int = 4096

    private let kinds: ImageKinds
    private let layers: KnownLayers
    private let work: WorkQueue
    private let proven: Mutex<Set<Claim>> = Mutex([])

    init(_ kinds: ImageKinds, _ layers: KnownLayers, work: WorkQueue) {
        (self.kinds, self.layers, self.work) = (kinds, layers, work)
    }

    /// Whether a tenant's request has yet to pass `check`. A model that consists of files has nothing to challenge.
    static func isPending(for manifest: ResolvedManifest) -> Bool {
        guard manifest.request.requester?.isExclusive == true else { return false }
        if manifest.isModel, manifest.allLayers.allSatisfy(\.isFile) { return false }
        return (manifest.proofs.origin as? Proof)?.reference != manifest.request.reference
    }

    /// Throws unless the requested repository of a pulled image serves its data to its requester.
    /// - Parameter only: limits the check to these blobs, which gives no proof.
    /// - Parameter isNew: if false, stored chunk indexes are used, and do not count as supplied by the request.
    /// - Returns: the manifest with the proof that `ImageAccess` requires.
    package func check(
        _ manifest: ResolvedManifest, only: Set<BlobKey>? = nil, isNew: Bool = true
    ) async throws -> ResolvedManifest {
        let origin: Reference = manifest.request.reference
        let blobs: [BlobParts] = try await kinds.of(manifest).blobs(isNew: isNew)
        // The files of models have their own proof: FileAccess.
        let challenged: [BlobParts] = blobs.filter { !$0.isFile && only?.contains($0.key) != false }
        _ = try await challenged.concurrentMap(width: Self.blobsAtOnce) { [self] blob in
            let claim: Claim = Claim(repository: origin.name, blob: blob.key)
            if proven.withLock({ $0.contains(claim) }) { return }
            try await check(blob, at: origin, kinds.dependencies.registry(for: manifest))
            proven.withLock { proven in
                if proven.count >= Self.maxProven { proven = [] }
                proven.insert(claim)
            }
        }
        var checked: ResolvedManifest = manifest
        if only == nil { checked.proofs.origin = Proof(reference: origin) }
        return checked
    }

    private func check(_ blob: BlobParts, at origin: Reference, _ registry: RegistryClient) async throws {
        let layout: BlobLayout = blob.description.layout
        guard layout.index.count > 0 else { return }
        // The choice is fixed, so that retries cannot find a chunk that the tenant happens to know.
        let chunk: Int = layout.index.count / 2
        for isRetry in [false, true] {
            if try await serves(chunk, of: blob, origin, registry, isRetry: isRetry) { return }
        }
        throw RegistryError(
            .digestMismatch,
            "\(origin.name) serves data for \(blob.description.storedDigest) that does not match the image")
    }

    /// A retry bypasses caches and gzip checkpoints, since either may be at fault.
    private func serves(
        _ chunk: Int, of blob: BlobParts, _ origin: Reference, _ registry: RegistryClient, isRetry: Bool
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
                isChecked: true)
        }
        guard let reader else { return false }
        while !reader.isComplete, !rest.isEmpty {
            let end: UInt64 = min(rest.upperBound, rest.lowerBound + Self.requestSize)
            reader.decoder.add(try await read(rest.lowerBound..<end))
            rest = end..<rest.upperBound
            do { _ = try await work.run { try reader.pass { _ in .continue } } } catch {
                if (error as? ZstandardError)?.code == .busy { throw error }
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
