import Catalogue
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import Eviction
import Fetching
import Glibc
import ImageState
import Integrity
import LayerPulls
import LinuxSystem
import Logging
import OCISpec
import RegistryClient
import Synchronization

/// Brings the Hub's large files to the node for clients of the Hub service. Each is stored as a model of one file, or
/// passed through if it does not fit. Thread-safe.
package final class FileDeliveries: Sendable {
    /// A granted file, as the model under which the node stores it.
    package struct Model: Sendable {
        fileprivate let grant: HubGrant
        fileprivate let relay: HubRelay
        fileprivate let reference: Reference
        fileprivate let manifest: ResolvedManifest
        fileprivate let content: FileContent

        /// Whether the gate has the file, or an index with which its chunks can be fetched.
        package var isOnNode: Bool { manifest.missingLayers.isEmpty }
        fileprivate var key: Key { Key(image: manifest.digest, credentials: relay.credentials) }
    }

    /// Clients with different tokens never share a pull, since it proves access too.
    fileprivate struct Key: Hashable {
        let image: Digest
        let credentials: RequestCredentials
    }

    /// A client resumes a cut response at once. It must get the error then, or it would cause downloads without end.
    private static let failureLifetime: Duration = .seconds(15)
    /// One per second. A client that has stopped reading must not keep the disk's room from other downloads.
    private static let maxIdleChecks: Int = 60

    private let opener: ImageOpener
    private let downloads: DownloadBoard
    private let files: FilePuller
    private let work: WorkQueue
    private let receipts = ReceiptTable()
    /// Chunks in memory of the files that are passed through.
    private let passing = SharedAllowance(128)
    /// A download outlives a client's timeout, so that its next attempt finds more.
    private let pulls: SingleFlight<Key, GateProtocol.ImageInfo> = SingleFlight(idleTimeout: .seconds(60))
    private let failures: Mutex<[Key: (error: any Error, end: ContinuousClock.Instant)]> = Mutex([:])

    init(_ opener: ImageOpener, _ downloads: DownloadBoard, _ files: FilePuller, work: WorkQueue) {
        (self.opener, self.downloads, self.files, self.work) = (opener, downloads, files, work)
    }

    /// Downloads nothing of the file, except for the sample that names a private one.
    package func model(of grant: HubGrant, for relay: HubRelay) async throws -> Model {
        let found: FetchedManifest = try await relay.manifest(of: grant)
        let reference: Reference = try relay.reference.at(.tag(grant.commit))
            .selecting(include: FileSelection(file: grant.file.path).include, exclude: [], layout: nil)
        let raw = RawManifest(
            digest: found.descriptor.digest, bytes: found.bytes,
            origins: [ImageOrigin(reference: reference, provenAt: WallClock.seconds)],
            named: found.descriptor.digest)
        var manifest: ResolvedManifest = try await ManifestLoader(
            dependencies: opener.dependencies, exchange: nil, requester: relay.requester
        )
        .load(raw)
        manifest.request.isStreamed = true
        // A whole file needs an index only to be spread over holders.
        manifest.request.usesIndexes = opener.dependencies.cluster?.retention.holders().isEmpty == false
        guard let file: FileList.File = manifest.image.files.first else {
            throw AgentError(.image, "\(reference) has no file")
        }
        return Model(grant: grant, relay: relay, reference: reference, manifest: manifest, content: file.content)
    }

    /// Starts to bring the file. It is not evicted while the delivery exists.
    /// - Parameters:
    ///   - client: tells clients apart as far as that is possible.
    ///   - isResumed: whether the client may keep earlier bytes, which must then be right too.
    package func begin(_ model: Model, range: Range<UInt64>, client: String, isResumed: Bool) -> FileDelivery {
        let recipient = ReceiptTable.Recipient(client: client, layer: model.content.layerID)
        let reader = FileReader(
            model.content, range: range, recipient: recipient, receiptTable: receipts,
            isResumed: isResumed, work: work
        ) { [files] in files.draft(of: recipient.layer, from: model.reference.name) }
        let task: Task<Void, Never> = Task { [self] in
            do {
                try await opener.locks.holding(model.key.image) { [self] in
                    let file: StoredFile = try await bring(model, range)
                    try await reservingSpace(for: model) { reader.finish(.success(file)) }
                    while true { try await Task.sleep(for: .seconds(3600)) }
                }
            } catch {
                guard Self.isLackOfSpace(error) else { return reader.finish(.failure(error)) }
                reader.pass(PassedFile(range, of: model.grant, model.relay, memory: passing))
            }
        }
        return FileDelivery(reader, range: range, task) { try await model.relay.bytes($0, of: model.grant) }
    }

    private func bring(_ model: Model, _ range: Range<UInt64>) async throws -> StoredFile {
        let key: Key = model.key
        if let failure = failures.withLock({ $0[key] }), .now < failure.end { throw failure.error }
        let info: GateProtocol.ImageInfo = try await pulls.run(key) { [self] in
            do {
                return try await downloads.tracking(model.manifest, as: model.reference.description) {
                    try await opener.open(model.manifest, name: model.reference.canonical, mount: false, progress: $0)
                }
            } catch {
                if !Task.isCancelled { fail(key, error) }
                if Self.isLackOfSpace(error) {
                    opener.dependencies.logger.info(
                        "a file is passed through without being stored",
                        metadata: ["file": "\(model.reference)", "reason": "\(error)"])
                }
                throw error
            }
        }
        guard let handle: UInt32 = info.blobs.first?.handle, let connection = opener.dependencies.gate.current,
            let blobKey: BlobKey = await opener.table.states[key.image]?.keys.first
        else { throw AgentError(.gateAway, "chunkgate has restarted: try again") }
        let blob = StoredFile.Blob(handle: handle, connection: connection, key: blobKey)
        return try await StoredFile(
            model.content, blob, for: range, opener.dependencies, work: work, relay: model.relay, grant: model.grant)
    }

    /// A file with an index arrives while it is read. This counts it in the disk budget meanwhile.
    private func reservingSpace(for model: Model, then deliver: () -> Void) async throws {
        func absentBytes() async -> UInt64 {
            let found: GateClient.Opened? = await toleratingAbsence("cannot measure a stored file") {
                try await opener.dependencies.gate.find(model.key.image)
            }
            return found?.info.blobs.first.map { $0.rawSize - min($0.rawSize, $0.residentBytes) } ?? 0
        }
        let total: UInt64 = model.manifest.request.usesIndexes ? await absentBytes() : 0
        guard total > 0 else { return deliver() }
        let budget: SpaceBudget = opener.space.downloads
        let download: UInt64 = try await opener.space.beginDownload(
            ofFiles: [model.content.layerID: total], isOptional: true, isPreheat: false)
        defer { budget.end(download) }
        deliver()
        try await Self.awaitArrival(of: total) {
            try await Task.sleep(for: .seconds(1))
            let left: UInt64 = min(total, await absentBytes())
            budget.note(download, done: total - left, of: total)
            return left
        }
    }

    /// Returns when no bytes are left, or none have arrived for `maxIdleChecks`.
    static func awaitArrival(of total: UInt64, check: () async throws -> UInt64) async rethrows {
        var (least, idleChecks): (UInt64, Int) = (total, 0)
        while least > 0, idleChecks < maxIdleChecks {
            let left: UInt64 = try await check()
            idleChecks = left < least ? 0 : idleChecks + 1
            least = min(least, left)
        }
    }

    private static func isLackOfSpace(_ error: any Error) -> Bool {
        error is SpaceManager.NoRoom || [ENOSPC, EDQUOT].contains((error as? AgentError)?.errno)
    }

    private func fail(_ key: Key, _ error: any Error) {
        failures.withLock { [now = ContinuousClock.now] failures in
            failures = failures.filter { now < $1.end }
            failures[key] = (error, now + Self.failureLifetime)
        }
    }
}
