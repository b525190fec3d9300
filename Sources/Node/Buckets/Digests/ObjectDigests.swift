import ChunkCore
import Concurrency
import Integrity
import LinuxSystem
import Logging
import OCISpec
import RegistryClient

/// Where a file of a model is, by the object's id: docs/internals/formats/models.md, "Bucket records".
struct ObjectRecord: RepositoryRecord {
    let object: BucketObject
    let digest: Digest
    var serial: Int = 0

    /// JSON escapes slashes and quotes.
    var cost: Int {
        let texts: [String?] = [object.endpoint, object.key, object.version?.eTag, object.version?.id]
        return texts.reduce(512) { $0 + 2 * ($1?.utf8.count ?? 0) }
    }
}

/// Learns the SHA-256 of objects, which a bucket does not publish: from this node's records, from the indexer, or by
/// reading them. Thread-safe.
final class ObjectDigests: Sendable {
    private struct Progress {
        var download: PendingDownload
        var done: @Sendable () -> UInt64 = { 0 }
    }

    /// Time for peers to learn that this node has a model.
    private static let announcementTime: Duration = .seconds(2)
    /// Least time for which the downloading node may lag behind the indexer. It exceeds the longest pause after an outage.
    private static let leastWait: Duration = .seconds(15)

    let records: RepositoryRecords<ObjectRecord>
    let downloads: OwnDownloads
    private let indexer: ObjectIndexerLink?
    private let logger: Logger
    private let running: Monitor<[UInt64: Progress]> = Monitor([:])

    init(records: RepositoryRecords<ObjectRecord>, downloads: OwnDownloads, indexer: ObjectIndexerLink?, logger: Logger)
    {
        (self.records, self.downloads, self.indexer, self.logger) = (records, downloads, indexer, logger)
    }

    /// The models whose digests are being learned, each once.
    var pending: [PendingDownload] {
        var found: [Digest: PendingDownload] = [:]
        for progress in running.withLock({ Array($0.values) }) {
            var download: PendingDownload = progress.download
            download.doneBytes = min(download.totalBytes, progress.done())
            found[download.id] = download
        }
        return found.values.sorted { $0.totalBytes > $1.totalBytes }
    }

    /// Returns the digests by object id, and records them.
    /// - Parameter known: those of the objects that have been read in full already.
    func digests(of objects: [BucketObject], known: [Digest: Digest], _ session: BucketSession)
        async throws(RegistryError) -> [Digest: Digest]
    {
        let recorded: [String: ObjectRecord] = await records.all(of: session.reference.name)
        var digests: [Digest: Digest] = known
        for id in objects.map(\.id) where known[id] == nil { digests[id] = recorded[id.hex]?.digest }
        let unknown: [BucketObject] = objects.filter { digests[$0.id] == nil }.sorted { $0.size > $1.size }
        if !unknown.isEmpty {
            let listing: Digest = SHA256.hash(objects.flatMap(\.id.rawBytes))
            let finished = FinishedObjects(of: unknown)
            do {
                let learned = try await finished.storing {
                    try await learn(unknown, of: listing, session, finished)
                } record: { [self] in
                    await record($0, session)
                }
                digests.merge(learned) { first, _ in first }
            } catch { throw RegistryError(caught: error) }
        }
        await record(objects.compactMap { object in digests[object.id].map { (object, $0) } }, session)
        downloads.allow(session, toRead: objects.map(\.id))
        return digests
    }

    private func record(_ objects: FinishedObjects.Batch, _ session: BucketSession) async {
        var added: [String: ObjectRecord] = [:]
        for (object, digest) in objects { added[object.id.hex] = ObjectRecord(object: object, digest: digest) }
        await records.record(added, in: session.reference.name, replacing: true)
    }

    private func learn(
        _ objects: [BucketObject], of listing: Digest, _ session: BucketSession, _ finished: FinishedObjects
    ) async throws -> [Digest: Digest] {
        let (call, total): (UInt64, UInt64) = (.random(in: 0 ... .max), objects.reduce(0) { $0 + $1.size })
        let begun = PendingDownload(repository: session.reference.name, id: listing, totalBytes: total)
        running.withLock { $0[call] = Progress(download: begun) }
        defer { running.withLock { $0[call] = nil } }
        var inquiry: IndexerInquiry? = indexer.map { IndexerInquiry($0, session: session, listing: listing) }
        let start: ContinuousClock.Instant = .now
        var isUsable: Bool = true
        do {
            // Without room for copies, this node's download would only be one more.
            try await inquiry?.ask(for: objects, offersDownload: room(for: objects, session) != nil) {
                done, available in
                running.withLock { $0[call]?.done = { done } }
                finished.add(available)
            }
            try await inquiry?.waitForDownloader(
                of: objects, atMost: max(Self.leastWait, .now - start), progress: finished.add)
        } catch {
            if Task.isCancelled { throw RegistryError.cancellation }
            // Every node would ask the same store, so working alone cannot help.
            if error is RegistryError { throw error }
            isUsable = false
            logger.warning(
                "the indexer has no digests for a model, so this node reads it from the bucket alone",
                metadata: ["reference": "\(session.reference.name)", "error": "\(error)"])
        }
        let found: [Digest: Digest] = inquiry?.digests ?? [:]
        let rest: [BucketObject] = objects.filter { found[$0.id] == nil }
        if rest.isEmpty { return found }
        let (ids, before): ([Digest], UInt64) = (rest.map(\.id), rest.reduce(total) { $0 - $1.size })
        running.withLock { $0[call]?.done = { [downloads] in ids.reduce(before) { $0 + downloads.done($1) } } }
        running.withLock { $0[call]?.download.isOwn = true }
        return found.merging(try await download(rest, session, isUsable ? inquiry : nil, finished)) { first, _ in first
        }
    }

    /// Nil unless the disk has space for the copies and for the model.
    private func room(for objects: [BucketObject], _ session: BucketSession) -> SpaceBudget.Reservation? {
        let total: UInt64 = objects.reduce(0) { $0 + $1.size }
        return try? session.client.budget?.reserve(objects.reduce(total) { $0 - downloads.done($1.id) }, chunks: total)
    }

    private func download(
        _ objects: [BucketObject], _ session: BucketSession, _ inquiry: IndexerInquiry?, _ finished: FinishedObjects
    ) async throws(RegistryError) -> [Digest: Digest] {
        let outcome: Monitor<Bool?> = Monitor(nil)
        defer { outcome.withLock { $0 = $0 ?? false } }
        if let inquiry { Task { await handOver(objects, inquiry, finished, outcome: outcome) } }
        let room: SpaceBudget.Reservation? = room(for: objects, session)
        if room == nil {
            logger.warning(
                "the disk has no room for a temporary copy of a model, so the bucket is read twice",
                metadata: ["reference": "\(session.reference.name)"])
        }
        let digests: [Digest] = try await objects.concurrentMap(width: 4) { [self] object throws(RegistryError) in
            let digest: Digest = try await downloads.digest(of: object, session, room: room)
            // Writing the records costs more than reading a small object again.
            if object.size >= 64 << 20 { await record([(object, digest)], session) }
            finished.add([object.id: digest])
            return digest
        }
        outcome.withLock { $0 = true }
        return Dictionary(zip(objects.map(\.id), digests)) { first, _ in first }
    }

    /// Keeps other nodes waiting until this one can serve them, and then has the indexer read the objects for later ones.
    /// - Parameter outcome: whether the download has succeeded; nil while it runs.
    private func handOver(
        _ objects: [BucketObject], _ begun: IndexerInquiry, _ finished: FinishedObjects, outcome: Monitor<Bool?>
    ) async {
        var inquiry: IndexerInquiry = begun
        let ids: [Digest] = objects.map(\.id)
        do {
            try await inquiry.claim(sharing: { finished.shared }) {
                outcome.withLock { $0 }.map { $0 && (finished.isStoring || downloads.hasCopy(ofAny: ids)) } ?? true
            }
            guard outcome.withLock({ $0 }) == true else { return }
            try await Task.sleep(for: Self.announcementTime)
            try await inquiry.ask(for: objects, offersDownload: false) { _, _ in }
        } catch {
            logger.warning(
                "the indexer has not read a model, so the next node must wait for that",
                metadata: ["reference": "\(inquiry.session.reference.name)", "error": "\(error)"])
        }
    }
}
