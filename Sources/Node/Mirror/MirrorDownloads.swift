import AgentTelemetry
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import HTTPTransfer
import Images
import LinuxSystem
import Logging
import OCISpec
import RegistryClient
import Synchronization
import Telemetry

/// Asks the node's `DownloadQueue` for a slot. Returns the call that frees it; nil if the download is refused.
typealias MirrorSlots = @Sendable (_ blob: Digest, _ repository: String) -> (@Sendable () -> Void)?

/// The blobs that are being downloaded, each only once, and those that have just failed. Thread-safe.
final class MirrorDownloads: Sendable {
    /// The reason why no download was started, or why it failed.
    enum Refusal: Error {
        case outcome(MirrorMetrics.Outcome)
        case failed(MirrorDownload.Failure)
        /// The blob is in the cache by now.
        case cached

        var reason: String {
            switch self {
            case .outcome(let outcome): outcome.rawValue
            case .failed(let failure): failure.reason
            case .cached: MirrorMetrics.Outcome.busy.rawValue
            }
        }

        /// 404 when the mirror does not serve the blob. 502 when it could not fetch it. containerd may report
        /// a 502 in place of the registry's own error.
        var status: Int {
            switch self {
            case .outcome, .cached, .failed(.missing): 404
            case .failed: 502
            }
        }
    }

    struct Running: Sendable {
        let download: MirrorDownload
        let flight: SingleFlight<MirrorDownload, BlobCache.Lease>.Flight

        /// The bytes that may be served from `offset`. Nil if there are none in time. Throws if there will be none.
        func bytes(from offset: UInt64, within limit: Duration) async throws(MirrorDownload.Failure) -> (
            file: File, end: UInt64
        )? {
            guard await download.wait(for: offset, atMost: limit) else {
                if Task.isCancelled { throw .stopping }
                return nil
            }
            if let bytes = download.partialBytes { return bytes }
            do { return (try await flight.wait().file, download.blob.size) } catch {
                throw error as? MirrorDownload.Failure ?? .stopping
            }
        }

        /// Waits for the byte at `offset`. containerd aborts a pull that makes no progress, and a peer's pieces are withheld
        /// for as long as the whole blob takes. So after `interval` the byte comes from the origin, unless it is the last.
        func place(
            of offset: UInt64, interval: Duration = .seconds(10), origin: (UInt64) async -> UInt8?
        ) async throws(MirrorDownload.Failure) -> MirrorBytes.Place {
            while true {
                if let (file, end) = try await bytes(from: offset, within: interval) { return .file(file, end: end) }
                if offset < download.blob.size - 1, let byte = await origin(offset) { return .byte(byte) }
            }
        }

        func isFrom(_ registry: String) -> Bool { download.repository.hasPrefix(registry + "/") }

        /// Waits until the blob is verified, if it comes from another repository. That may be another tenant's, whose
        /// wrong bytes would fail the caller's pull, and which may hang.
        func awaitUse(by repository: String, timeout: Duration = .seconds(10)) async throws(Refusal) {
            if download.repository == repository { return }
            guard (try? await flight.wait(atMost: timeout)) != nil else { throw .outcome(.busy) }
        }
    }

    /// Time for which a failed blob is not tried again. Until then, the registry serves clients better.
    private static let failedFor: Duration = .seconds(30)
    private static let uncachedFor: Duration = .seconds(60)
    private static let maxFailures: Int = 1024

    private let flights: SingleFlight<MirrorDownload, BlobCache.Lease> = SingleFlight()
    /// When each failed blob may be tried again. Its lock also makes looking for a download and starting it one step.
    private let failures: Mutex<[Digest: ContinuousClock.Instant]> = Mutex([:])
    /// Finished downloads that the cache had no room for.
    private let uncached = Mutex<[Digest: Running]>([:])
    private let cache: BlobCache
    private let slots: MirrorSlots

    init(_ cache: BlobCache, slots: @escaping MirrorSlots) {
        self.cache = cache
        self.slots = slots
    }

    func running(_ digest: Digest) -> Running? {
        flights.running.first { $0.key.blob.digest == digest }.map { Running(download: $0.key, flight: $0.value) }
            ?? uncached.withLock { $0[digest] }
    }

    /// Keeps a running download's file for a while, since its client may request further ranges.
    func keepUncached(_ digest: Digest) {
        let download: Running? = running(digest)
        uncached.withLock { $0[digest] = download }
        Task { [weak self] in
            try? await Task.sleep(for: Self.uncachedFor)
            self?.uncached.withLock { $0[digest] = nil }
        }
    }

    /// Joins the download of a blob, or starts one that runs `fetch`.
    /// - Parameter replacesCached: the caller has seen a cached copy, and cannot use it.
    func join(
        _ blob: Descriptor, of repository: String, replacesCached: Bool = false,
        fetch: @escaping @Sendable (MirrorDownload) async throws -> BlobCache.Lease
    ) throws(Refusal) -> Running {
        try failures.withLock { failures throws(Refusal) in
            if let running = running(blob.digest) {
                // If another manifest gives another size for the blob, one of the two is wrong.
                guard running.download.blob.size == blob.size else { throw .outcome(.size) }
                return running
            }
            // A download commits its blob before it ends, so one of the two checks finds it.
            if !replacesCached, cache.has(blob.digest, size: blob.size) { throw .cached }
            if let until = failures[blob.digest], .now < until { throw .outcome(.failed) }
            guard let freeSlot = slots(blob.digest, repository) else { throw .outcome(.busy) }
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
        _ blob: Descriptor, _ image: MirrorImageTable.Image?, _ reference: Reference, _ access: MirrorAccess,
        replacesCached: Bool
    ) throws(MirrorDownloads.Refusal) -> MirrorDownloads.Running {
        try downloads.join(blob, of: reference.name, replacesCached: replacesCached) { [self] download in
            do { return try await fetch(download, image, reference, access) } catch {
                throw report(error, of: blob.digest, reference, access)
            }
        }
    }

    private func fetch(
        _ download: MirrorDownload, _ image: MirrorImageTable.Image?, _ reference: Reference, _ access: MirrorAccess
    ) async throws -> BlobCache.Lease {
        let blob: Descriptor = download.blob
        let cache: BlobCache = dependencies.cache
        let disk: WorkQueue = dependencies.disk
        let sharing: BlobDownloader.Sharing? = await sharing(of: blob, in: image, access)
        let draft: BlobCache.Draft = try await disk.run {
            do { return try cache.begin(blob.digest, size: blob.size) } catch BlobCache.NoRoom.quota {
                guard sharing != nil else { throw BlobCache.NoRoom.quota }
                return try cache.beginUncached(size: blob.size)
            }
        }
        let file: File = draft.file
        var fetcher = PieceFetcher(access.client, meter: dependencies.meter)
        // A config must not wait behind the pieces of other images.
        if blob.size <= LayerPieces.size { fetcher.priority = .onDemand }
        let unasked: UInt64 = try await dependencies.downloader.download(
            blob, of: reference, sharing: sharing, with: fetcher, on: disk,
            onSent: { [sent = dependencies.mirrorMetrics.sentToPeers] in sent.increment(by: $0) },
            // A disk thread may hold this closure for longer than a failed draft should exist.
            into: BlobDraft(file) { [weak draft] in try draft?.takeSpace($0) },
            progress: { download.noteWritten($0, to: file, isFromOrigin: $1) })
        dependencies.mirrorMetrics.bytes["registry"].increment(by: unasked)
        dependencies.metrics.downloadedBytes["registry"].increment(by: unasked)
        let lease: BlobCache.Lease = try await disk.run { try cache.commit(draft, blob.digest, from: reference.name) }
        dependencies.metrics.plainPullBytes.increment(by: blob.size)
        dependencies.mirrorMetrics.cacheBytes.set(cache.bytes)
        await note(blob.digest, in: reference)
        if !cache.has(blob.digest, size: blob.size) {
            downloads.keepUncached(blob.digest)
        } else if case .pieces(let unit) = sharing, unit.isOfLayer {
            share(unit)
            dependencies.downloader.release(unit)
        }
        if let id = image?.id { await shareLayers(of: id) }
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
