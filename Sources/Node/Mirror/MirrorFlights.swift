import AgentTelemetry
import ChunkModel
import Cluster
import Concurrency
import ControlAPI
import HTTPTransfer
import LinuxSystem
import Logging
import OCISpec
import RegistryClient
import Synchronization
import Telemetry

/// The blobs on their way to this node, with one flight each, and those that have just failed. A value type: time is an
/// argument.
struct MirrorFlights {
    /// The reason why no flight was begun, or why it brought no blob.
    enum Refusal: Error {
        case outcome(MirrorMetrics.Outcome)
        case failed(MirrorFlight.Failure)

        var reason: String {
            switch self {
            case .outcome(let outcome): outcome.rawValue
            case .failed(let failure): failure.rawValue
            }
        }

        /// 404 when the mirror does not serve the blob. 502 when it could not fetch it.
        var status: Int {
            switch self {
            case .outcome: 404
            case .failed: 502
            }
        }
    }

    /// Limit of flights at once. Eight pulls need 24, since containerd fetches three layers of each at a time. The rest
    /// is for peers.
    static let maxFlights = 64
    /// Time for which a failed blob is not tried again. Until then, the registry serves clients better.
    static let failedFor = Duration.seconds(30)
    private static let maxFailures = 1024

    private var flights: [Digest: MirrorFlight] = [:]
    private var failures: [Digest: Duration] = [:]

    enum Found {
        case flight(MirrorFlight, isNew: Bool)
        case refused(MirrorMetrics.Outcome)
    }

    /// The flight of a blob. Begins one if there is none.
    mutating func flight(_ digest: Digest, size: UInt64, of repository: String, now: Duration) -> Found {
        if let found = flights[digest] { return .flight(found, isNew: false) }
        if let until = failures[digest], now < until { return .refused(.failed) }
        guard flights.count < Self.maxFlights else { return .refused(.busy) }
        let flight = MirrorFlight(digest: digest, size: size, repository: repository)
        flights[digest] = flight
        return .flight(flight, isNew: true)
    }

    func flight(_ digest: Digest) -> MirrorFlight? { flights[digest] }

    mutating func end(_ digest: Digest, hasFailed: Bool, now: Duration) {
        flights[digest] = nil
        guard hasFailed else { return failures[digest] = nil }
        if failures.count >= Self.maxFailures { failures = failures.filter { now < $0.value } }
        if failures.count < Self.maxFailures { failures[digest] = now + Self.failedFor }
    }
}

/// Gets blobs: from peers, else from the registry, else from any node that may have them.
extension MirrorService {
    /// How long peers may take before the registry is asked. The client gets no bytes meanwhile. If containerd watches
    /// the progress of a pull, it gives up after one minute without any.
    static let peerPatience = Duration.seconds(40)
    /// How long peers may take once the registry has failed.
    static let lastPatience = Duration.seconds(15)

    /// Joins the flight of a blob, or begins one.
    func flight(
        _ digest: Digest, _ size: UInt64, _ image: MirrorBook.Image?, _ reference: Reference, _ access: MirrorAccess
    ) throws(MirrorFlights.Refusal) -> MirrorFlight {
        switch flights.withLock({ $0.flight(digest, size: size, of: reference.name, now: now) }) {
        case .refused(let outcome): throw .outcome(outcome)
        case .flight(let flight, let isNew):
            // Another manifest gives another size for the blob, so one of the two is wrong.
            guard flight.size == size else { throw .outcome(.size) }
            if isNew { Task { await self.bring(flight, image, reference, access) } }
            return flight
        }
    }

    private func bring(
        _ flight: MirrorFlight, _ image: MirrorBook.Image?, _ reference: Reference, _ access: MirrorAccess
    ) async {
        var failure: MirrorFlight.Failure?
        do {
            let (lease, source) = try await lease(flight, image, reference, access)
            parts.mirrorMetrics.bytes[source].increment(by: flight.size)
            parts.mirrorMetrics.cacheBytes.set(parts.cache.bytes)
            await note(flight.digest, in: reference)
            flight.finish(lease)
            parts.cluster?.note(whole: flight.digest, isHere: true)
        } catch {
            let reason: String
            switch error {
            case let error as MirrorFlight.Failure: (failure, reason) = (error, error.rawValue)
            case let error as BlobCache.NoRoom: (failure, reason) = (.disk, error.rawValue)
            default: (failure, reason) = (.disk, MirrorFlight.Failure.disk.rawValue)
            }
            parts.mirrorMetrics.failures[reason].increment()
            parts.metrics.events.note(.sourceFailed, "mirror", "\(reason): blob \(flight.digest.short)")
            parts.logger.warning(
                "the mirror could not fetch a blob; containerd falls back to the registry",
                metadata: [
                    "repository": "\(reference.name)", "blob": "\(flight.digest)", "reason": "\(reason)",
                    "error": "\(error)",
                ])
        }
        if let failure { flight.fail(failure) }
        flights.withLock { $0.end(flight.digest, hasFailed: failure != nil, now: now) }
    }

    private func lease(
        _ flight: MirrorFlight, _ image: MirrorBook.Image?, _ reference: Reference, _ access: MirrorAccess
    ) async throws -> (BlobCache.Lease, source: String) {
        let draft = try await begin(flight)
        if try await isFromPeer(flight, image, draft, within: Self.peerPatience, .first) {
            return (try await commit(draft, flight), "peer")
        }
        let sink = MirrorSink(draft.file, flight)
        flight.begin(draft.file)
        guard let refusal = await fetch(flight, into: sink, reference, access) else {
            return (try await judge(sink, draft, flight, reference), "registry")
        }
        // Peers' bytes go to a second file, since the registry's bytes in the first one are being passed on.
        let other = try await begin(flight)
        if try await isFromPeer(flight, image, other, within: Self.lastPatience, .last) {
            return (try await commit(other, flight), "peer")
        }
        parts.logger.info(
            "the registry did not deliver a blob",
            metadata: ["repository": "\(reference.name)", "blob": "\(flight.digest)", "error": "\(refusal)"])
        if refusal.code == .unauthorized { book.withLock { $0.revoke(access, reference) } }
        throw refusal.code == .unauthorized ? MirrorFlight.Failure.denied : .registry
    }

    /// Fetches the blob from the registry. Returns the error if that fails.
    private func fetch(
        _ flight: MirrorFlight, into sink: MirrorSink, _ reference: Reference, _ access: MirrorAccess
    ) async -> RegistryError? {
        do throws(RegistryError) {
            _ = try await access.client.blobRange(
                flight.digest, of: reference, range: 0..<flight.size, totalSize: flight.size
            ) { sink.take($0) ? .continue : .stop }
            return nil
        } catch { return error }
    }

    /// Takes in the registry's bytes if they match the digest. Throws if they do not.
    private func judge(
        _ sink: MirrorSink, _ draft: BlobCache.Draft, _ flight: MirrorFlight, _ reference: Reference
    ) async throws -> BlobCache.Lease {
        if let failure = sink.failure { throw failure }
        let (found, bytes) = sink.finish()
        guard found == flight.digest, bytes == flight.size else {
            parts.logger.error(
                "the registry sent corrupt data",
                metadata: [
                    "repository": "\(reference.name)", "expected": "\(flight.digest)", "found": "\(found)",
                    "bytes": "\(bytes) of \(flight.size)",
                ])
            throw MirrorFlight.Failure.wrongBytes
        }
        return try await commit(draft, flight)
    }

    private func begin(_ flight: MirrorFlight) async throws -> BlobCache.Draft {
        let cache = parts.cache
        return try await parts.disk.run { try cache.begin(flight.digest, size: flight.size) }
    }

    private func commit(_ draft: BlobCache.Draft, _ flight: MirrorFlight) async throws -> BlobCache.Lease {
        let cache = parts.cache
        return try await parts.disk.run { () throws(SystemError) in try cache.commit(draft, flight.digest) }
    }

    private func isFromPeer(
        _ flight: MirrorFlight, _ image: MirrorBook.Image?, _ draft: BlobCache.Draft, within time: Duration,
        _ round: ClusterNode.WholeRound
    ) async throws -> Bool {
        guard let cluster = parts.cluster, let image, let id = image.id,
            let number = image.blobs.firstIndex(where: { $0.digest == flight.digest })
        else { return false }
        return try await cluster.fetchWhole(id, number, into: draft.file, within: time, round) != nil
    }
}

// MARK: - For peers

extension MirrorService: WholeSupplier {
    /// Bytes that were hashed within this time are given to peers without another check, since peers hash them anyway.
    static let peerTrust = Duration.seconds(600)

    package func whole(_ blob: Descriptor, of id: WireID, mayFetch: Bool, wait: Duration) async -> WholeAnswer {
        guard let image = book.withLock({ $0.image(named: id) }) else { return .absent }
        let isHere =
            parts.cache.has(blob.digest, size: blob.size) || flights.withLock { $0.flight(blob.digest) != nil }
        if isHere, !(await isOf(image.repository, blob.digest, image.access(now: now))) { return .absent }
        if let lease = await open(blob.digest, size: blob.size, trust: Self.peerTrust) { return here(lease) }
        guard let flight = flight(blob, of: image, mayFetch: mayFetch) else { return .absent }
        switch await flight.outcome(within: wait) {
        case .success(let lease): return here(lease)
        case .failure: return .absent
        case nil: return .coming
        }
    }

    /// The flight of a blob. If there is none and `mayFetch` is true, begins one, with the access that pulled the
    /// image's manifest here. `mayFetch` is true for a node that rendezvous hashing places below this one.
    private func flight(_ blob: Descriptor, of image: MirrorBook.Image, mayFetch: Bool) -> MirrorFlight? {
        if let flight = flights.withLock({ $0.flight(blob.digest) }) { return flight.size == blob.size ? flight : nil }
        guard mayFetch, let access = image.access(now: now) else { return nil }
        // If the new flight is refused, the peer asks the next node, or the registry.
        return try? flight(blob.digest, blob.size, image, image.repository, access)
    }

    private func here(_ lease: BlobCache.Lease) -> WholeAnswer {
        let sent = parts.mirrorMetrics.sentToPeers
        return .here(lease.file) { isSent in if isSent { sent.increment(by: lease.size) } }
    }
}
