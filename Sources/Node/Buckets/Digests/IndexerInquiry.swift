import ChunkCore
import Concurrency
import Integrity
import LinuxSystem
import OCISpec
import RegistryClient

/// A node's connection to the cluster's indexer. Value type.
package struct ObjectIndexerLink: Sendable {
    package typealias Post =
        @Sendable (_ target: String, _ body: [UInt8], _ limit: Int) async throws -> (
            status: Int, body: [UInt8]
        )

    let post: Post
    /// Those whose signatures the node trusts now.
    let authorities: @Sendable () async -> AttestationAuthorities

    package init(post: @escaping Post, authorities: @escaping @Sendable () async -> AttestationAuthorities) {
        (self.post, self.authorities) = (post, authorities)
    }
}

/// Gets the digests of one model's objects from the indexer: docs/internals/formats/lazy.md, "Objects in buckets".
///
/// A `RegistryError` is the store's, and says nothing about the indexer. Any other error means that it is unusable.
struct IndexerInquiry: Sendable {
    struct Failure: Error, CustomStringConvertible {
        let description: String
    }

    /// Time without progress after which the node no longer waits for the indexer.
    private static let stallTime: Duration = .seconds(120)
    /// Time between two checks of the store while there is no progress.
    private static let probeInterval: Duration = .seconds(10)
    /// Time for which an indexer that has answered before may be unreachable, as during its restart.
    private static let absenceTime: Duration = .seconds(30)
    /// Time for which a presigned URL is valid. The indexer continues a longer download with the next order.
    private static let signatureSeconds: Int = 3600
    /// Orders for one object that may fail without any progress, although the store answers this node.
    private static let maxFailures: Int = 3

    let link: ObjectIndexerLink
    let session: BucketSession
    let listing: Digest
    /// The digests so far, by object id.
    private(set) var digests: [Digest: Digest] = [:]
    private var checksums: [Digest: StoredChecksum?] = [:]
    /// The objects whose order has failed, perhaps because the sizes of their parts were assumed.
    private var suspects: Set<Digest> = []
    private var downloader: ObjectProtocol.Answer.Downloader = .none
    /// The objects that the downloading node can send.
    private var shared: Set<Digest> = []
    private var hasAnswered: Bool = false

    init(_ link: ObjectIndexerLink, session: BucketSession, listing: Digest) {
        (self.link, self.session, self.listing) = (link, session, listing)
    }

    /// Returns when all digests are known, or when this node is the one to download the rest.
    /// - Parameter progress: gets the bytes whose digests are known or being computed, and `available`.
    mutating func ask(
        for objects: [BucketObject], offersDownload: Bool, progress: (UInt64, [Digest: Digest]) -> Void
    ) async throws {
        let authorities: AttestationAuthorities = await link.authorities()
        guard authorities.count > 0 else { throw Failure(description: "this node trusts no indexer") }
        var pending: [(id: Digest, object: BucketObject)] = objects.map { ($0.id, $0) }
        var (most, finished, failures): (UInt64, UInt64, Int) = (0, 0, 0)
        var lastProgress: ContinuousClock.Instant = .now
        var lastProbe = lastProgress
        var query = ObjectProtocol.Query(listing: listing, offersDownload: offersDownload)
        while !pending.isEmpty {
            let asked: [(id: Digest, object: BucketObject)] = Array(pending.prefix(ObjectProtocol.maxObjects))
            query.objects = asked.map(\.id)
            let states: [ObjectProtocol.State] = try await send(query)
            for (entry, state) in zip(asked, states) {
                guard let text: String = state.attestation else { continue }
                digests[entry.id] = try Self.digest(of: entry.id, in: text, authorities)
                finished += entry.object.size
            }
            pending.removeAll { digests[$0.id] != nil }
            if downloader == .you { return }
            // An indexer that restarts forgets the other node's claim, and would accept this node's offer.
            if downloader == .other { query.offersDownload = false }
            let done: UInt64 = zip(asked, states).reduce(finished) { $0 + min($1.1.done ?? 0, $1.0.object.size) }
            progress(done, available)
            if done > most { (most, lastProgress, failures) = (done, .now, 0) }
            let failed = zip(asked, states).compactMap { entry, state in state.failure.map { (entry, text: $0) } }
            if !failed.isEmpty || .now > max(lastProgress, lastProbe) + Self.probeInterval, let next = pending.first {
                if try await waitForStore(next.object) {
                    (lastProgress, failures) = (.now, 0)
                } else if let failure = failed.first {
                    failures += 1
                    guard failures < Self.maxFailures else {
                        throw Failure(description: TerminalText.escaped(failure.text))
                    }
                    for (entry, _) in failed where suspects.insert(entry.id).inserted { checksums[entry.id] = nil }
                }
                lastProbe = .now
            }
            guard .now < lastProgress + Self.stallTime else { throw Failure(description: "it makes no progress") }
            let wanted: [BucketObject] = zip(asked, states).filter { $1.attestation == nil && $1.done == nil }
                .map(\.0.object)
            let wasOrdered: Bool = !query.orders.isEmpty
            query.orders = try await orders(for: wanted)
            if pending.isEmpty || !wasOrdered && !query.orders.isEmpty && failed.isEmpty { continue }
            let left: UInt64 = asked.filter { digests[$0.id] == nil }.map(\.object.size).min() ?? 0
            try await Task.sleep(for: .milliseconds(left < 8 << 20 && failed.isEmpty ? 50 : 500))
        }
    }

    /// The known digests of the objects that another node can send, by object id.
    private var available: [Digest: Digest] { digests.filter { shared.contains($0.key) } }

    /// Waits while another node is still downloading the model, so that it can be the source of this node's data.
    /// - Parameter limit: it begins again after an outage of the store.
    mutating func waitForDownloader(
        of objects: [BucketObject], atMost limit: Duration, progress: ([Digest: Digest]) -> Void
    ) async throws {
        var end = ContinuousClock.now + limit
        var nextProbe = ContinuousClock.now + Self.probeInterval
        while downloader == .other, .now < end, let next = objects.first(where: { !shared.contains($0.id) }) {
            try await Task.sleep(for: .milliseconds(500))
            _ = try await send(ObjectProtocol.Query(listing: listing))
            progress(available)
            guard .now > nextProbe else { continue }
            if try await waitForStore(next) { end = .now + limit }
            nextProbe = .now + Self.probeInterval
        }
    }

    /// Says that this node is downloading the model, and what it can send, for as long as `condition` holds.
    mutating func claim(sharing shared: () -> [Digest], while condition: () -> Bool) async throws {
        var next: ContinuousClock.Instant = .now
        var query = ObjectProtocol.Query(listing: listing, isDownloading: true, shared: [])
        while true {
            let (goesOn, objects) = (condition(), Array(shared().prefix(ObjectProtocol.maxObjects)))
            if goesOn && .now >= next || objects != query.shared {
                query.shared = objects
                // The next attempt may reach an indexer that has restarted.
                _ = try? await send(query)
                next = .now + ObjectProtocol.claimTime / 4
            }
            guard goesOn else { return }
            try await Task.sleep(for: .milliseconds(200))
        }
    }

    /// Reads one byte. Returns whether the store was unavailable, once it is no longer.
    private func waitForStore(_ object: BucketObject) async throws -> Bool {
        func probe() async throws(RegistryError) {
            let target = RangeTarget(0..<1, ofSize: object.size, isBulk: false) { _ in }
            // A refusal is an answer too. Whoever reads the object reports it.
            do throws(RegistryError) { _ = try await session.read(object, into: target) } catch {
                if error.isOutage || error.code == .cancelled { throw error }
            }
        }
        if (try? await RegistryClient.$retriesEnd.withValue(.now) { try await probe() }) != nil { return false }
        try await RegistryClient.waiting(through: \.isOutage, probe)
        return true
    }

    private mutating func orders(for objects: [BucketObject]) async throws -> [ObjectProtocol.Order] {
        let orders = try await objects.prefix(ObjectProtocol.maxOrders).concurrentMap {
            [session, checksums, suspects] object throws(RegistryError) -> ObjectProtocol.Order in
            let checksum: StoredChecksum? =
                if let known = checksums[object.id] {
                    known
                } else {
                    try await .of(object, session, isExact: suspects.contains(object.id))
                }
            let signature = try await RegistryClient.waiting(through: \.isOutage) { () throws(RegistryError) in
                try await session.signature(for: object, seconds: Self.signatureSeconds)
            }
            return ObjectProtocol.Order(object: object, signature: signature, checksum: checksum)
        }
        for order in orders { checksums[order.object.id] = .some(order.checksum) }
        return orders
    }

    private mutating func send(_ query: ObjectProtocol.Query) async throws -> [ObjectProtocol.State] {
        let end = ContinuousClock.now + (hasAnswered ? Self.absenceTime : .zero)
        while true {
            do {
                let answer = try await exchange(query)
                (downloader, hasAnswered) = (answer.downloader, true)
                shared = Set(answer.shared ?? [])
                return answer.objects
            } catch {
                guard .now < end else { throw Failure(description: "\(error)") }
                try await Task.sleep(for: .seconds(1))
            }
        }
    }

    private func exchange(_ query: ObjectProtocol.Query) async throws -> ObjectProtocol.Answer {
        let response = try await link.post(
            ObjectProtocol.path, try OCIJSON.encode(query), ObjectProtocol.maxAnswerBytes)
        guard response.status == 200 else {
            throw Failure(description: "status \(response.status)")
        }
        let answer: ObjectProtocol.Answer = try OCIJSON.decode(ObjectProtocol.Answer.self, from: response.body)
        guard answer.objects.count == query.objects.count else {
            throw Failure(description: "its answer is incomplete")
        }
        return answer
    }

    static func digest(of object: Digest, in text: String, _ trusted: AttestationAuthorities) throws -> Digest {
        guard let found = LayerAttestation(decoding: Array(text.utf8)), trusted.signer(of: found) != nil,
            found.statement == ObjectProtocol.statement(of: object, digest: found.headers).statement
        else { throw Failure(description: "its answer is not signed by an indexer that this node trusts") }
        return found.headers
    }
}
