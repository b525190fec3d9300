import ChunkCore
import Concurrency
import LinuxSystem
import OCISpec
import RegistryClient

/// The part of the cluster's indexer that reads objects through presigned URLs, and signs their digests. Thread-safe.
package final class ObjectIndexer: Sendable {
    package struct Dependencies: Sendable {
        let work: WorkQueue
        /// The digests that `store` was given, freshly signed; nil for the others.
        let find: @Sendable ([Digest]) async -> [LayerAttestation?]
        let store: @Sendable (LayerAttestation) async throws -> Void
        /// Gets the name of an object that was read, or that could not be, and the reason.
        let report: @Sendable (_ object: String, _ failure: String?) -> Void

        package init(
            work: WorkQueue, find: @escaping @Sendable ([Digest]) async -> [LayerAttestation?],
            store: @escaping @Sendable (LayerAttestation) async throws -> Void,
            report: @escaping @Sendable (String, String?) -> Void
        ) {
            (self.work, self.find, self.store, self.report) = (work, find, store, report)
        }
    }

    private struct Read {
        let download: ObjectDownload
        let peer: NodeName
        /// Nil while it runs. A later order continues the download.
        var failure: (reason: String, isMismatch: Bool, time: ContinuousClock.Instant)?
    }

    /// The node that has a task for one listing.
    private struct Claim {
        let peer: NodeName
        var shared: [Digest]?
        let end: ContinuousClock.Instant = .now + ObjectProtocol.claimTime
    }

    private struct State {
        var reads: [Digest: Read] = [:]
        /// The nodes that download a model themselves, by listing.
        var downloaders: [Digest: Claim] = [:]
        /// The nodes that send the orders, by listing. An order takes requests to the store, which others need not repeat.
        var orderers: [Digest: Claim] = [:]
    }

    /// Objects that are read at once. With `windows`, they take up to 224 MiB.
    private static let maxReads: (all: Int, each: Int) = (12, 4)
    /// Limit of claims, and of failed reads that are remembered.
    private static let maxEntries: Int = 1024
    private static let failureTime: Duration = .seconds(300)

    private let allowed: [BucketEndpoint]
    private let client: RegistryClient
    private let dependencies: Dependencies
    private let windows = RangeWindows()
    private let state: Monitor<State> = Monitor(State())

    /// - Parameter allowed: the only stores that it contacts.
    package init(allowed: [BucketEndpoint], client: RegistryClient, _ dependencies: Dependencies) {
        (self.allowed, self.client, self.dependencies) = (allowed, client, dependencies)
    }

    /// Answers a node whose name the handshake has proven. Nil for an invalid query.
    package func respond(to peer: NodeName, body: [UInt8]) async -> [UInt8]? {
        guard let query = try? OCIJSON.decode(ObjectProtocol.Query.self, from: body),
            query.objects.count <= ObjectProtocol.maxObjects, query.orders.count <= ObjectProtocol.maxOrders,
            query.shared?.count ?? 0 <= ObjectProtocol.maxObjects
        else { return nil }
        // A read that ends between the two steps must not look as if nobody had begun it.
        let before: [Digest: Read] = state.withLock { $0.reads }
        let found: [LayerAttestation?] = await dependencies.find(query.objects)
        let missing: Set<Digest> = Set(zip(query.objects, found).filter { $1 == nil }.map(\.0))
        var refusals: [Digest: String] = [:]
        for order in query.orders where missing.contains(order.object.id) {
            do throws(RegistryError) { try begin(order, of: peer, for: query.listing) } catch {
                refusals[order.object.id] = error.message
            }
        }
        let answer: ObjectProtocol.Answer = state.withLock { state in
            let objects: [ObjectProtocol.State] = zip(query.objects, found).map { id, attestation in
                if let attestation { return .init(attestation: String(decoding: attestation.encoded(), as: UTF8.self)) }
                guard refusals[id] == nil, let read: Read = state.reads[id] ?? before[id] else {
                    return .init(failure: refusals[id])
                }
                guard let failure = read.failure else { return .init(done: read.download.done) }
                return .init(failure: read.peer == peer ? failure.reason : nil)
            }
            let isNeeded: Bool = !missing.isEmpty && objects.allSatisfy { $0.done == nil }
            let downloader = Self.claim(query, for: peer, isNeeded: isNeeded, &state.downloaders)
            // After a failure it is another node's turn, whose credentials may work. After a mismatch, this one sends the
            // exact sizes of the parts.
            let hasFailed = zip(query.objects, objects).contains {
                $1.failure != nil && state.reads[$0]?.failure?.isMismatch != true
            }
            let mayOrder =
                downloader == .you
                || Self.claimOrders(
                    of: query.listing, for: peer, keeps: !missing.isEmpty && !hasFailed, &state.orderers)
            return ObjectProtocol.Answer(
                downloader: downloader, shared: downloader == .other ? state.downloaders[query.listing]?.shared : nil,
                objects: objects.map { !mayOrder && $0 == .init() ? .init(done: 0) : $0 })
        }
        return try? OCIJSON.encode(answer)
    }

    /// The first node that asks for a new model downloads it itself, so that it does not wait for the indexer.
    private static func claim(
        _ query: ObjectProtocol.Query, for peer: NodeName, isNeeded: Bool, _ claims: inout [Digest: Claim]
    ) -> ObjectProtocol.Answer.Downloader {
        claims = claims.filter { .now < $0.value.end }
        if let holder: NodeName = claims[query.listing]?.peer, holder != peer { return .other }
        guard query.isDownloading || query.offersDownload && isNeeded, claims.count < maxEntries else {
            claims[query.listing] = nil
            return .none
        }
        claims[query.listing] = Claim(peer: peer, shared: query.shared)
        return .you
    }

    /// Returns whether this node should send the orders.
    private static func claimOrders(
        of listing: Digest, for peer: NodeName, keeps: Bool, _ claims: inout [Digest: Claim]
    )
        -> Bool
    {
        claims = claims.filter { .now < $0.value.end }
        if let holder = claims[listing]?.peer, holder != peer { return false }
        claims[listing] = keeps && claims.count < maxEntries ? Claim(peer: peer) : nil
        return true
    }

    /// Does nothing while the object is being read, or the indexer is busy.
    private func begin(_ order: ObjectProtocol.Order, of peer: NodeName, for listing: Digest) throws(RegistryError) {
        let (call, id): (OriginCall, Digest) = (try order.call(allowed: allowed), order.object.id)
        let download: ObjectDownload? = state.withLock { state in
            let isFull: Bool = state.reads.count >= Self.maxEntries
            state.reads = state.reads.filter { $1.failure.map { !isFull && .now < $0.time + Self.failureTime } ?? true }
            let running: [Digest: Read] = state.reads.filter { $1.failure == nil }
            guard running[id] == nil, running.count < Self.maxReads.all,
                running.values.count(where: { $0.peer == peer }) < Self.maxReads.each
            else { return nil }
            let earlier: ObjectDownload? = state.reads[id]?.download
            let continues: Bool = earlier?.checksum == order.checksum && earlier?.done != order.object.size
            let download: ObjectDownload =
                (continues ? earlier : nil) ?? ObjectDownload(order.object, checksum: order.checksum)
            state.reads[id] = Read(download: download, peer: peer)
            return download
        }
        guard let download else { return }
        // A node concludes from repeated failures that the indexer is unusable, so each must be the store's own answer.
        Task { await RegistryClient.$ignoresCircuit.withValue(true) { await read(download, of: listing, with: call) } }
    }

    private func read(_ download: ObjectDownload, of listing: Digest, with call: OriginCall) async {
        let id: Digest = download.object.id
        do {
            let digest = try await download.run(on: dependencies.work, windows, model: listing.hex) { [client] target in
                // The indexer may have no network path to a store that has never answered it.
                _ = try await RegistryClient.waiting(through: { $0.isOutage && ($0.status != nil || download.done > 0) }
                ) {
                    () throws(RegistryError) in try await client.read(call, into: target)
                }
            } to: { _, _ in
            }
            try await dependencies.store(ObjectProtocol.statement(of: id, digest: digest))
            state.withLock { $0.reads[id] = nil }
            dependencies.report(download.object.name, nil)
        } catch {
            let isMismatch = (error as? RegistryError)?.code == .digestMismatch
            state.withLock { $0.reads[id]?.failure = (String("\(error)".prefix(400)), isMismatch, .now) }
            dependencies.report(download.object.name, "\(error)")
        }
    }
}

extension ObjectProtocol.Order {
    /// Any other parameter could select something else than the object's content, such as `acl` or `partNumber`.
    private static let parameters: Set<String> = Set(
        ["Algorithm", "Credential", "Date", "Expires", "SignedHeaders", "Security-Token", "Signature"].map {
            "X-Amz-" + $0
        })

    /// The indexer builds the URL itself, from the parts that the object's id covers.
    func call(allowed: [BucketEndpoint]) throws(RegistryError) -> OriginCall {
        guard let endpoint: BucketEndpoint = object.endpoint.flatMap({ BucketEndpoint($0)?.entry(in: allowed) }),
            "\(endpoint)" == object.endpoint
        else { throw RegistryError(.configuration, "its endpoint is not in the indexer's s3.endpoints") }
        guard object.version?.isValid == true, (1...Limits.maxFileSize).contains(object.size), !object.key.isEmpty,
            Self.parameters.isSuperset(of: signature.keys), checksum?.fits(size: object.size) != false,
            let url: HTTPURL = endpoint.url(bucket: object.bucket, key: object.key, region: object.region),
            let bucket: Reference = try? Reference("s3://" + object.bucket)
        else { throw RegistryError(.invalidDocument, "the order is invalid") }
        var refusal = StoreRefusal(.read, object.name, at: endpoint)
        refusal.region = object.region
        refusal.secrets = ["X-Amz-Signature", "X-Amz-Security-Token"].compactMap { signature[$0] }
            .filter { !$0.isEmpty }.flatMap { [$0, PercentEncoding.encode($0)] }
        var call = try OriginCall(url, query: signature.map { ($0, $1) }, refusal, endpoint, bucket)
        call.isExclusive = true
        return call.requiring(object)
    }
}
