import ChunkCore
import HTTPTransfer
import LinuxSystem
import OCISpec

/// A kind of service that has images or models. `client` knows for whom a request is made.
package protocol OriginService: Sendable {
    /// The verified manifest or index. Getting it shows that the requester has access.
    func manifest(_ reference: Reference, _ client: RegistryClient) async throws(RegistryError) -> FetchedManifest
    func size(of blob: Digest, in reference: Reference, _ client: RegistryClient) async throws(RegistryError) -> UInt64
    func read(_ request: RangeRequest, _ client: RegistryClient) async throws(RegistryError) -> RangeResult
    /// Learns from a stored manifest where its files are, if the origin cannot be asked for a digest.
    func restoreRecords(from list: FileList, of reference: Reference, _ client: RegistryClient) async
    /// What requests for a repository are waiting for, if that can take minutes.
    func delay(of reference: Reference, _ client: RegistryClient) -> OriginDelay?
    /// The time that a read may spend on rate limits, beyond the ordinary retries.
    var rateLimitTime: Duration { get }
    /// Frees the disk space of copies that can be downloaded again. False if there are none.
    func dropTemporaryCopies() -> Bool
    var pendingDownloads: [PendingDownload] { get }
    /// Throws unless the origin still has the blob, as far as it can tell without sending all of it.
    func check(_ blob: Descriptor, in reference: Reference, _ client: RegistryClient) async throws(RegistryError)
}

extension OriginService {
    package var rateLimitTime: Duration { .zero }
    package func dropTemporaryCopies() -> Bool { false }
    package var pendingDownloads: [PendingDownload] { [] }

    package func check(_ blob: Descriptor, in reference: Reference, _ client: RegistryClient)
        async throws(RegistryError)
    {
        try await client.proveAccess(to: blob, of: reference)
    }
}

package enum OriginDelay: Sendable {
    case rateLimit
    /// Files are being read to learn their digests.
    case download(PendingDownload)
}

/// A read of a model's files before it has a manifest.
package struct PendingDownload: Sendable {
    package let repository: String
    /// Stands for the files.
    package let id: Digest
    package let totalBytes: UInt64
    package var doneBytes: UInt64 = 0
    /// False while the node waits for the indexer's read.
    package var isOwn: Bool = false

    package init(repository: String, id: Digest, totalBytes: UInt64) {
        (self.repository, self.id, self.totalBytes) = (repository, id, totalBytes)
    }
}

/// One call of `RegistryClient.blobRange`, which explains the options.
package struct RangeRequest: Sendable {
    package let blob: Digest
    package let reference: Reference
    let progress: RangeProgress
    let totalSize: UInt64?
    let priority: TransferPriority
    let control: TransferControl?
    package let bypassesCaches: Bool
    let waitsForCache: Bool
}

extension RegistryClient {
    /// Stores the files of a manifest, which has a part of a model, and shares them with peers.
    ///
    /// With Swift 6.3, an optimized program crashes when it binds a task-local value whose type is a bare closure.
    package struct FileIntake: Sendable {
        package let store: @Sendable (FetchedManifest) async throws -> Void

        package init(store: @escaping @Sendable (FetchedManifest) async throws -> Void) { self.store = store }
    }

    /// An origin that must read a model to produce its manifest passes the finished files to this, one call at a time.
    @TaskLocal package static var fileIntake: FileIntake?

    func origin(_ reference: Reference) -> any OriginService {
        switch reference.originKind {
        case .registry: RegistryOrigin()
        case .hub: HubOrigin()
        // A registry's endpoint for such a reference is an error that says so.
        case .bucket: buckets.withLock { $0 } ?? RegistryOrigin()
        }
    }

    package var pendingDownloads: [PendingDownload] { buckets.withLock { $0 }?.pendingDownloads ?? [] }

    package func use(buckets origin: any OriginService) { buckets.withLock { $0 = origin } }

    package func delay(of reference: Reference) -> OriginDelay? { origin(reference).delay(of: reference, self) }

    package func check(_ blob: Descriptor, in reference: Reference) async throws(RegistryError) {
        try await origin(reference).check(blob, in: reference, self)
    }

    /// Restores missing records of a model from its stored manifest.
    package func restoreRecords(from manifest: [UInt8], of reference: Reference) async {
        guard !reference.isInRegistry, let list = try? FileList(manifest: manifest) else { return }
        await origin(reference).restoreRecords(from: list, of: reference, self)
    }
}

/// An OCI registry and its mirrors.
private struct RegistryOrigin: OriginService {
    func manifest(_ reference: Reference, _ client: RegistryClient) async throws(RegistryError) -> FetchedManifest {
        try await client.registryManifest(reference)
    }

    func size(of blob: Digest, in reference: Reference, _ client: RegistryClient) async throws(RegistryError) -> UInt64
    {
        try await client.registryBlobSize(blob, of: reference)
    }

    func read(_ request: RangeRequest, _ client: RegistryClient) async throws(RegistryError) -> RangeResult {
        try await (client.exclusiveClient(for: request.reference) ?? client).registryRange(request)
    }

    func restoreRecords(from list: FileList, of reference: Reference, _ client: RegistryClient) async {}
    func delay(of reference: Reference, _ client: RegistryClient) -> OriginDelay? { nil }
}
