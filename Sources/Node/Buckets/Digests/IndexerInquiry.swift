import ChunkCore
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

/// Gets the digests of one model's objects from the indexer: docs/internals/formats/buckets.md, "The indexer".
struct IndexerInquiry: Sendable {
    struct Failure: Error, CustomStringConvertible {
        let description: String
    }

    /// Time without progress after which the node no longer waits for the indexer.
    private static let stallTime: Duration = .seconds(120)
    /// Time for which a presigned URL is valid. The indexer continues a longer download with the next order.
    private static let signatureSeconds: Int = 3600
    /// Orders for one object that may fail without any progress.
    private static let maxFailures: Int = 3

    let link: ObjectIndexerLink
    let session: BucketSession
    let listing: Digest
    /// The digests so far, by object id.
    private(set) var digests: [Digest: Digest] = [:]
    private var checksums: [Digest: StoredChecksum?] = [:]
    private var downloader: ObjectProtocol.Answer.Downloader = .none

    init(_ link: ObjectIndexerLink, session: BucketSession, listing: Digest) {
        (self.link, self.session, self.listing) = (link, session, listing)
    }

    /// Returns when all digests are known, or when this node is the one to download the rest.
    /// - Parameter progress: gets the bytes whose digests are known or being computed.
    mutating func ask(for objects: [BucketObject], offersDownload: Bool, progress: (UInt64) -> Void) async throws {
        let authorities: AttestationAuthorities = await link.authorities()
        guard authorities.count > 0 else { throw Failure(description: "this node trusts no indexer") }
        var pending: [(id: Digest, object: BucketObject)] = objects.map { ($0.id, $0) }
        var (most, finished, failures): (UInt64, UInt64, Int) = (0, 0, 0)
        var lastProgress: ContinuousClock.Instant = .now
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
            let done: UInt64 = zip(asked, states).reduce(finished) { $0 + min($1.1.done ?? 0, $1.0.object.size) }
            progress(done)
            if done > most { (most, lastProgress, failures) = (done, .now, 0) }
            if let failure: String = states.compactMap(\.failure).first {
                failures += 1
                guard failures < Self.maxFailures else { throw Failure(description: TerminalText.escaped(failure)) }
            }
            guard .now < lastProgress + Self.stallTime else { throw Failure(description: "it makes no progress") }
            let wanted: [BucketObject] = zip(asked, states).filter { $1.attestation == nil && $1.done == nil }
                .map(\.0.object)
            let wasOrdered: Bool = !query.orders.isEmpty
            query.orders = try await orders(for: wanted)
            if pending.isEmpty || !wasOrdered && !query.orders.isEmpty && failures == 0 { continue }
            let left: UInt64 = asked.filter { digests[$0.id] == nil }.map(\.object.size).min() ?? 0
            try await Task.sleep(for: .milliseconds(left < 8 << 20 && failures == 0 ? 50 : 500))
        }
    }

    /// Waits while another node is still downloading the model, so that it can be the source of this node's data.
    mutating func waitForDownloader(atMost limit: Duration) async throws {
        let end: ContinuousClock.Instant = .now + limit
        while downloader == .other, .now < end {
            try await Task.sleep(for: .milliseconds(500))
            _ = try await send(ObjectProtocol.Query(listing: listing))
        }
    }

    /// Says that this node is downloading the model, for as long as `condition` holds.
    mutating func claim(while condition: () -> Bool) async throws {
        var next: ContinuousClock.Instant = .now
        while condition() {
            if .now >= next {
                // The next attempt may reach an indexer that has restarted.
                _ = try? await send(ObjectProtocol.Query(listing: listing, isDownloading: true))
                next = .now + ObjectProtocol.claimTime / 4
            }
            try await Task.sleep(for: .milliseconds(200))
        }
    }

    private mutating func orders(for objects: [BucketObject]) async throws -> [ObjectProtocol.Order] {
        var orders: [ObjectProtocol.Order] = []
        for object in objects.prefix(ObjectProtocol.maxOrders) {
            if checksums[object.id] == nil { checksums[object.id] = .some(try await .of(object, session)) }
            let signature: [String: String] = try await session.signature(for: object, seconds: Self.signatureSeconds)
            orders.append(.init(object: object, signature: signature, checksum: checksums[object.id] ?? nil))
        }
        return orders
    }

    private mutating func send(_ query: ObjectProtocol.Query) async throws -> [ObjectProtocol.State] {
        let response = try await link.post(
            ObjectProtocol.path, try OCIJSON.encode(query), ObjectProtocol.maxAnswerBytes)
        guard response.status == 200 else {
            throw Failure(description: "status \(response.status)")
        }
        let answer: ObjectProtocol.Answer = try OCIJSON.decode(ObjectProtocol.Answer.self, from: response.body)
        guard answer.objects.count == query.objects.count else {
            throw Failure(description: "its answer is incomplete")
        }
        downloader = answer.downloader
        return answer.objects
    }

    static func digest(of object: Digest, in text: String, _ trusted: AttestationAuthorities) throws -> Digest {
        guard let found = LayerAttestation(decoding: Array(text.utf8)), trusted.signer(of: found) != nil,
            found.statement == ObjectProtocol.statement(of: object, digest: found.headers).statement
        else { throw Failure(description: "its answer is not signed by an indexer that this node trusts") }
        return found.headers
    }
}
