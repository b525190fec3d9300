import AgentTelemetry
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import LinuxSystem
import Logging
import OCISpec
import RegistryClient
import Synchronization
import Telemetry

/// Asks the node's `DownloadQueue` for a slot. Returns the call that frees it; nil if the download is refused.
package typealias MirrorSlots = @Sendable (_ blob: Digest) -> (@Sendable () -> Void)?

/// The blobs that are being downloaded, each only once, and those that have just failed. Thread-safe.
final class MirrorDownloads: Sendable {
    /// The reason why no download was started, or why it failed.
    enum Refusal: Error {
        case outcome(MirrorMetrics.Outcome)
        case failed(MirrorDownload.Failure)

        var reason: String {
            switch self {
            case .outcome(let outcome): outcome.rawValue
            case .failed(let failure): failure.reason
            }
        }

        /// 404 when the mirror does not serve the blob. 502 when it could not fetch it. containerd may report
        /// a 502 in place of the registry's own error.
        var status: Int {
            switch self {
            case .outcome, .failed(.missing): 404
            case .failed: 502
            }
        }
    }

    struct Running: Sendable {
        let download: MirrorDownload
        let flight: SingleFlight<MirrorDownload, BlobCache.Lease>.Flight

        /// The bytes that may be served from `offset`. Waits for the first of them, and throws if there will be none.
        func bytes(from offset: UInt64) async throws(MirrorDownload.Failure) -> (file: File, end: UInt64) {
            if let bytes = await download.partialBytes(from: offset) { return bytes }
            do { return (try await flight.wait().file, download.blob.size) } catch {
                throw error as? MirrorDownload.Failure ?? .stopping
            }
        }

        /// Waits until the blob is verified, if it comes from another repository. That may be another tenant's, whose
        /// wrong bytes would fail the caller's pull, and which may hang.
        func awaitUse(by repository: String, timeout: Duration = .seconds(10)) async throws(Refusal) {
            if download.repository == repository { return }
            guard (try? await flight.wait(atMost: timeout)) != nil else { throw .outcome(.busy) }
        }
    }

    /// Time for which a failed blob is not tried again. Until then, the registry serves clients better.
    private static let failedFor: Duration = .seconds(30)
    private static let maxFailures: Int = 1024

    private let flights: SingleFlight<MirrorDownload, BlobCache.Lease> = SingleFlight()
    /// When each failed blob may be tried again. Its lock also makes looking for a download and starting it one step.
    private let failures: Mutex<[Digest: ContinuousClock.Instant]> = Mutex([:])
    private let slots: MirrorSlots

    init(slots: @escaping MirrorSlots) { self.slots = slots }

    func running(_ digest: Digest) -> Running? {
        flights.running.first { $0.key.blob.digest == digest }.map { Running(download: $0.key, flight: $0.value) }
    }

    /// Joins the download of a blob, or starts one that runs `fetch`.
    func join(
        _ blob: Descriptor, of repository: String,
        fetch: @escaping @Sendable (MirrorDownload) async throws -> BlobCache.Lease
    ) throws(Refusal) -> Running {
        try failures.withLock { failures throws(Refusal) in
            if let running = running(blob.digest) {
                // If another manifest gives another size for the blob, one of the two is wrong.
                guard running.download.blob.size == blob.size else { throw .outcome(.size) }
                return running
            }
            if let until = failures[blob.digest], .now < until { throw .outcome(.failed) }
            guard let freeSlot = slots(blob.digest) else { throw .outcome(.busy) }
            let download: MirrorDownload = MirrorDownload(blob, repository: repository)
            let (flight, _) = flights.begin(download) { [self] in
                defer {
                    download.end()
                    freeSlot()
                }
                do { return try await fetch(download) } catch {
                    noteFailure(of: blob.digest)
                    throw error
                }
            }
            return Running(download: download, flight: flight)
        }
    }

    private func noteFailure(of digest: Digest) {
        failures.withLock { failures in
            if failures.count >= Self.maxFailures { failures = failures.filter { .now < $0.value } }
            if failures.count < Self.maxFailures { failures[digest] = .now + Self.failedFor }
        }
    }
}

// MARK: - Downloading

extension MirrorService {
    /// Joins the download of a blob, or starts one with this access.
    func download(
        _ blob: Descriptor, _ image: MirrorImageTable.Image?, _ reference: Reference, _ access: MirrorAccess
    ) throws(MirrorDownloads.Refusal) -> MirrorDownloads.Running {
        try downloads.join(blob, of: reference.name) { [self] download in
            do { return try await fetch(download, image, reference, access) } catch {
                throw report(error, of: blob.digest, reference, access)
            }
        }
    }

    private func fetch(
        _ download: MirrorDownload, _ image: MirrorImageTable.Image?, _ reference: Reference, _ access: MirrorAccess
    ) async throws -> BlobCache.Lease {
        let (blob, cache, disk): (Descriptor, BlobCache, WorkQueue) = (
            download.blob, dependencies.cache, dependencies.disk
        )
        @Sendable func addDraft() async throws {
            download.add(try await disk.run { try cache.begin(blob.digest, size: blob.size) })
        }
        try await addDraft()
        let number: Int? = image?.blobs.firstIndex { $0.digest == blob.digest }
        let peers: LayerPeers = { [cluster = dependencies.cluster, id = image?.id] timeout, isLastResort in
            guard let cluster, let id, let number, let part = cluster.partTable.part(number, of: id) else { return nil }
            // Clients may be reading the registry's bytes in the first file.
            if isLastResort { try await addDraft() }
            return try await cluster.transfers.fetch(
                part, of: reference.name, into: download.draft.file, within: timeout, isLastResort: isLastResort)
        }
        let syncs = Task { try await download.syncAlong(on: disk) }
        defer { syncs.cancel() }
        let peer: NodeName? = try await PieceFetcher(access.client, meter: dependencies.limit)
            .fetch(blob, of: reference, peers: peers, into: download)
        syncs.cancel()
        // The kernel reports a failed write only once.
        try await syncs.value
        let lease: BlobCache.Lease = try await disk.run { try cache.commit(download.draft, blob.digest) }
        let source: String = peer == nil ? "registry" : "peer"
        dependencies.mirrorMetrics.bytes[source].increment(by: blob.size)
        dependencies.metrics.downloadedBytes[source].increment(by: blob.size)
        dependencies.metrics.plainPullBytes.increment(by: blob.size)
        dependencies.mirrorMetrics.cacheBytes.set(cache.bytes)
        await note(blob.digest, in: reference)
        return lease
    }

    /// Classifies, counts and logs the error of a download. Refused credentials lose their access.
    private func report(
        _ error: any Error, of digest: Digest, _ reference: Reference, _ access: MirrorAccess
    ) -> MirrorDownload.Failure {
        let failure: MirrorDownload.Failure =
            switch (error as? RegistryError)?.code {
            case .unauthorized: .denied
            case .notFound: .missing
            case .digestMismatch: .wrongBytes
            case .localFile, nil: .disk
            default: .registry
            }
        if failure == .denied { imageTable.withLock { $0.revoke(access, reference) } }
        let reason: String = (error as? BlobCache.NoRoom)?.rawValue ?? failure.reason
        dependencies.mirrorMetrics.failures[reason].increment()
        dependencies.metrics.events.note(.sourceFailed, "mirror", "\(reason): blob \(digest.short)")
        let metadata: Logger.Metadata = [
            "repository": "\(reference.name)", "blob": "\(digest)", "reason": "\(reason)", "error": "\(error)",
        ]
        if failure == .wrongBytes { dependencies.logger.error("the registry sent corrupt data", metadata: metadata) }
        dependencies.logger.warning(
            "the mirror could not fetch a blob; containerd falls back to the registry", metadata: metadata)
        return failure
    }
}
