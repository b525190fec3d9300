import ChunkCore
import Concurrency
import LinuxSystem
import OCISpec
import RegistryClient

/// The objects that this node reads itself to learn their digests, and their temporary copies. Thread-safe.
final class OwnDownloads: Sendable {
    /// Waits until the node's rate limits allow these bytes.
    typealias Admit = @Sendable (_ bytes: Int) async throws -> Void

    private struct Entry {
        let download: ObjectDownload
        let copy: ObjectCopy?
        /// The result, which outlasts a caller that has left.
        var digest: Digest?
        /// Those who have shown that they may read the object.
        var readers: Set<BucketProfile> = []
        var lastUse: ContinuousClock.Instant = .now
    }

    /// The kubelet can wait two minutes before it asks for a volume again.
    private static let idleTime: Duration = .seconds(300)
    /// Each needs a descriptor. Smaller objects than the largest of a model are downloaded twice beyond this.
    private static let maxCopies: Int = 512

    private let sessions: BucketSessions
    private let work: WorkQueue
    private let admit: Admit
    private let windows = RangeWindows()
    private let objects = KeyedSemaphore(each: 4, all: 8)
    private let flights: SingleFlight<Digest, Digest> = SingleFlight(idleTimeout: .seconds(1))
    /// By the object's id.
    private let entries: Monitor<[Digest: Entry]> = Monitor([:])

    init(sessions: BucketSessions, work: WorkQueue, admit: @escaping Admit) {
        (self.sessions, self.work, self.admit) = (sessions, work, admit)
    }

    func done(_ object: Digest) -> UInt64 { entries.withLock { $0[object]?.download.done ?? 0 } }

    func hasCopy(ofAny objects: [Digest]) -> Bool {
        entries.withLock { entries in objects.contains { entries[$0]?.copy?.exists == true } }
    }

    /// Returns the object's SHA-256.
    /// - Parameter room: disk space for a copy. With nil, none is kept.
    func digest(of object: BucketObject, _ session: BucketSession, room: SpaceBudget.Reservation?)
        async throws(RegistryError) -> Digest
    {
        let id: Digest = object.id
        while true {
            let (flight, isNew) = flights.begin(id) { [self] in
                try await objects.run(session.reference.name) { try await download(object, session, room) }
            }
            do {
                let digest: Digest = try await flight.wait()
                allow(session, toRead: [id])
                return digest
            } catch {
                // Another request's credentials may have been the problem.
                if isNew || Task.isCancelled { throw RegistryError(caught: error) }
            }
        }
    }

    /// Lets a session that has just read samples of these objects use their copies.
    func allow(_ session: BucketSession, toRead objects: [Digest]) {
        entries.withLock { entries in
            for id in objects {
                entries[id]?.readers.insert(session.profile)
                entries[id]?.lastUse = .now
            }
        }
    }

    func copy(of object: Digest, for session: BucketSession) -> ObjectCopy? {
        entries.withLock { entries in
            guard entries[object]?.readers.contains(session.profile) == true else { return nil }
            entries[object]?.lastUse = .now
            return entries[object]?.copy
        }
    }

    /// Returns whether that has freed any space.
    func dropCopies() -> Bool {
        entries.withLock { $0.values.compactMap(\.copy) }.map { $0.drop() }.contains(true)
    }

    /// Forgets the downloads that nobody has continued, and the copies that nobody has read.
    func sweep() {
        let running: Set<Digest> = Set(flights.running.keys)
        entries.withLock { $0 = $0.filter { running.contains($0.key) || .now < $0.value.lastUse + Self.idleTime } }
    }

    /// - Parameter isExact: see `StoredChecksum.of`.
    private func download(
        _ object: BucketObject, _ session: BucketSession, _ room: SpaceBudget.Reservation?, isExact: Bool = false
    ) async throws -> Digest {
        let id: Digest = object.id
        var entry: Entry? = entries.withLock { $0[id] }
        if let digest: Digest = entry?.digest { return digest }
        if entry?.download.done ?? object.size == object.size {
            let checksum = try await StoredChecksum.of(object, session, isExact: isExact)
            let hasRoom: Bool =
                room != nil && entries.withLock { $0.values.count { $0.copy?.exists == true } } < Self.maxCopies
            let directory: String? = hasRoom ? session.client.budget?.directory : nil
            let copy: ObjectCopy? = await work.run { [work] in
                directory.map { ObjectCopy(size: object.size, in: $0, work: work) }
            }
            entry = Entry(download: ObjectDownload(object, checksum: checksum), copy: copy)
            entries.withLock { $0[id] = entry }
        }
        guard let entry else { throw CancellationError() }
        defer { entries.withLock { $0[id]?.lastUse = .now } }
        do {
            let digest: Digest = try await entry.download.run(on: work, windows, model: session.reference.name) {
                [self] in
                try await admit($0.rest.count)
                try await read(object, session, into: $0)
            } to: { [copy = entry.copy] bytes, offset in
                copy?.append(bytes, at: offset)
                room?.release(UInt64(bytes.count))
            }
            entries.withLock { $0[id]?.digest = digest }
            return digest
        } catch let error as RegistryError where error.code == .digestMismatch || error.fault == .changed {
            entries.withLock { $0[id] = nil }
            guard error.code == .digestMismatch, !isExact, entry.download.checksum?.parts != nil,
                let exact = try await StoredChecksum.of(object, session, isExact: true),
                exact != entry.download.checksum
            else { throw error }
            return try await download(object, session, room, isExact: true)
        }
    }

    private func read(_ object: BucketObject, _ own: BucketSession, into target: RangeTarget) async throws {
        let result = try await RegistryClient.waiting(through: \.isOutage) { () throws(RegistryError) -> RangeResult? in
            try await sessions.reading(own.reference, own.client) { session throws(RegistryError) in
                "\(session.endpoint)" == object.endpoint ? try await session.read(object, into: target) : nil
            }
        }
        guard result != nil else { throw RegistryError(.unauthorized, "no credentials are left for \(object.name)") }
    }
}
