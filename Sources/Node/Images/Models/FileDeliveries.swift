import ChunkModel
import Concurrency
import ControlAPI
import Fetching
import Integrity
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization

/// Brings the Hub's large files to the node for clients of the Hub service. Each is stored as a model of one file.
/// Thread-safe.
package final class FileDeliveries: Sendable {
    /// Clients with different tokens never share a pull, since it proves access too.
    fileprivate struct Key: Hashable {
        let image: Digest
        let credentials: RequestCredentials
    }

    /// A client resumes a cut response at once. It must get the error then, or it would cause downloads without end.
    private static let failureLifetime: Duration = .seconds(15)
    /// Chunks that are fetched at once, of a file that a lazy mount has left incomplete.
    private static let chunksAtOnce: Int = 32

    private let opener: ImageOpener
    private let downloads: DownloadBoard
    fileprivate let files: FilePuller
    fileprivate let work: WorkQueue
    /// A download outlives a client's timeout, so that its next attempt finds more.
    private let pulls: SingleFlight<Key, GateProtocol.ImageInfo> = SingleFlight(idleTimeout: .seconds(60))
    private let failures: Mutex<[Key: (error: any Error, end: ContinuousClock.Instant)]> = Mutex([:])

    init(_ opener: ImageOpener, _ downloads: DownloadBoard, _ files: FilePuller, work: WorkQueue) {
        (self.opener, self.downloads, self.files, self.work) = (opener, downloads, files, work)
    }

    /// Starts to bring the file, as far as this range needs that. It is not evicted while the delivery exists.
    package func begin(
        _ grant: HubGrant, range: Range<UInt64>, for relay: HubRelay
    ) async throws -> FileDelivery {
        let found: FetchedManifest = try await relay.manifest(of: grant)
        let key = Key(image: found.descriptor.digest, credentials: relay.credentials)
        if let failure = failures.withLock({ $0[key] }), .now < failure.end { throw failure.error }
        let reference: Reference = try relay.reference.at(.tag(grant.commit))
            .selecting(include: FileSelection(file: grant.file.path).include, exclude: [], layout: nil)
        let raw = RawManifest(
            digest: key.image, bytes: found.bytes,
            origins: [ImageOrigin(reference: reference, provenAt: WallClock.seconds)],
            named: key.image)
        var manifest: ImageManifest = try await ManifestLoader(
            parts: opener.parts, exchange: nil, requester: relay.requester
        )
        .load(raw)
        manifest.isStreamed = true
        guard let file: FileList.File = manifest.files.first else {
            throw AgentError(.image, "\(reference) has no file")
        }
        let state: Monitor<FileDelivery.State> = Monitor(.downloading)
        let task: Task<Void, Never> = Task { [self, manifest] in
            do {
                try await opener.locks.holding(key.image) { [self] in
                    try await bring(manifest, key, as: reference, range) { new in state.withLock { $0 = new } }
                    while true { try await Task.sleep(for: .seconds(3600)) }
                }
            } catch {
                if !Task.isCancelled { fail(key, error) }
                state.withLock { $0 = .failed(error) }
            }
        }
        return FileDelivery(self, key, layer: file.content.layerID, repository: reference.name, state, task)
    }

    private func bring(
        _ manifest: ImageManifest, _ key: Key, as reference: Reference, _ range: Range<UInt64>,
        report: (FileDelivery.State) -> Void
    ) async throws {
        let info: GateProtocol.ImageInfo = try await pulls.run(key) { [opener, downloads] in
            try await downloads.tracking(manifest, as: reference.description) {
                try await opener.open(manifest, name: reference.canonical, mount: false, progress: $0)
            }
        }
        let gate: GateClient = opener.parts.gate
        guard let blob = info.blobs.first, let connection = gate.current,
            let blobKey = await opener.table.states[key.image]?.keys.first
        else { throw AgentError(.gateAway, "chunkgate has restarted: try again") }
        let file: File = try await gate.blobFile(blob.handle, on: connection)
        guard blob.residentCount < blob.chunkCount else { return report(.stored(file, end: range.upperBound)) }
        let chunks: Range<Int> =
            Int(range.lowerBound) / FileContent.chunkSize..<Int(range.upperBound - 1) / FileContent.chunkSize + 1
        for first in stride(from: chunks.lowerBound, to: chunks.upperBound, by: Self.chunksAtOnce) {
            let some: Range<Int> = first..<min(first + Self.chunksAtOnce, chunks.upperBound)
            let outcome: BulkJob.Outcome = await opener.parts.pipeline.replay([FetchPipeline.Portion(blobKey, some)])
            try Task.checkCancellation()
            // The outcome does not count the chunks that a job gave up on before it asked for them.
            let bits: [UInt8] = try await gate.residency(blob.handle, on: connection)
            guard outcome.failed == 0, some.allSatisfy({ $0 / 8 < bits.count && bits[$0 / 8] & (1 << ($0 % 8)) != 0 })
            else {
                throw AgentError(.incomplete, "could not fetch all of \(reference): see chunkd's log")
            }
            report(.stored(file, end: min(range.upperBound, UInt64(some.upperBound * FileContent.chunkSize))))
        }
    }

    fileprivate func fail(_ key: Key, _ error: any Error) {
        failures.withLock { [now = ContinuousClock.now] failures in
            failures = failures.filter { now < $1.end }
            failures[key] = (error, now + Self.failureLifetime)
        }
    }
}

/// One file on its way to one client. Thread-safe.
package final class FileDelivery: Sendable {
    fileprivate enum State {
        case downloading
        /// The gate has verified the bytes before `end`.
        case stored(File, end: UInt64)
        case failed(any Error)
    }

    private static let pollInterval: Duration = .milliseconds(10)

    private let deliveries: FileDeliveries
    private let key: FileDeliveries.Key
    private let layer: Digest
    private let repository: String
    private let state: Monitor<State>
    private let task: Task<Void, Never>
    private let hasReadDraft: Atomic<Bool> = Atomic(false)

    fileprivate init(
        _ deliveries: FileDeliveries, _ key: FileDeliveries.Key, layer: Digest, repository: String,
        _ state: Monitor<State>, _ task: Task<Void, Never>
    ) {
        (self.deliveries, self.key, self.layer, self.repository) = (deliveries, key, layer, repository)
        (self.state, self.task) = (state, task)
    }

    deinit { task.cancel() }

    /// The first bytes of a range; nil if none has arrived in time.
    /// - Parameter unverified: whether they may come from the running download.
    package func read(_ range: Range<UInt64>, unverified: Bool, within limit: Duration) async throws -> [UInt8]? {
        let deadline: ContinuousClock.Instant = .now + limit
        while .now < deadline {
            var source: (file: File, end: UInt64)?
            switch state.withLock({ $0 }) {
            case .failed(let error): throw error
            case .stored(let file, let end): source = (file, end)
            case .downloading:
                source =
                    unverified ? deliveries.files.draft(of: layer, from: repository).map { ($0.file, $0.size) } : nil
                if source != nil { hasReadDraft.store(true, ordering: .relaxed) }
            }
            if let (file, end) = source, range.lowerBound < end {
                let count = Int(min(end, range.upperBound) - range.lowerBound)
                let bytes: [UInt8] = try await deliveries.work.run {
                    try file.bytes(at: range.lowerBound, count: count)
                }
                if !bytes.isEmpty { return bytes }
            }
            try await Task.sleep(for: Self.pollInterval)
        }
        return nil
    }

    /// The error for bytes that did not match the file's digest. A download tries again by itself; a stored file cannot.
    package func mismatch() -> any Error {
        guard !hasReadDraft.load(ordering: .relaxed) else {
            return RegistryError(.digestMismatch, "a download from \(repository) had corrupt data")
        }
        let error = AgentError(.image, "the node's copy is damaged: run chunkctl verify \(key.image)")
        deliveries.fail(key, error)
        return error
    }
}
