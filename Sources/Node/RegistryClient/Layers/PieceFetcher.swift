import ChunkCore
import Concurrency
import HTTPTransfer
import OCISpec

/// Has a peer write one layer, verified, or one piece to its destination. Returns that peer; nil if none did in time.
/// `isLastResort`: the registry has failed, so any node that uses the image is worth asking.
package typealias LayerPeers = @Sendable (_ timeout: Duration, _ isLastResort: Bool) async throws -> NodeName?

/// Limits and counts downloads. `registry` is nil for bytes from a peer.
package struct DownloadMeter: Sendable {
    package typealias Admit = @Sendable (_ bytes: UInt64, _ registry: String?) async throws -> Void
    package typealias Record = @Sendable (_ bytes: UInt64, _ registry: String?, _ elapsed: Duration) -> Void

    let admit: Admit
    let record: Record

    /// - Parameter admit: waits until the rate limits allow these bytes.
    package init(admit: @escaping Admit, record: @escaping Record) { (self.admit, self.record) = (admit, record) }
}

/// Downloads a layer, or a piece of one: from peers, then from the registry, then from any peer that may have it.
///
/// It keeps no state and uses only the credentials of its client, so each tenant can have its own.
package struct PieceFetcher: Sendable {
    /// Time for peers before the registry is asked.
    private static let peerTimeout: Duration = .seconds(30)
    /// Time for peers after the registry has failed.
    private static let lastResortTimeout: Duration = .seconds(15)

    private let registry: RegistryClient
    private var meter: DownloadMeter?
    private let pieceTimeout: Duration
    /// Nil unless the registry's silence is being watched.
    package var silence: SilenceWatch?
    package var priority: TransferPriority = .bulk

    /// - Parameter pieceTimeout: time for one piece from the registry. The default allows 16 at once over 2 Mbit/s.
    package init(_ registry: RegistryClient, meter: DownloadMeter? = nil, pieceTimeout: Duration = .seconds(300)) {
        (self.registry, self.meter, self.pieceTimeout) = (registry, meter, pieceTimeout)
    }

    package var budget: SpaceBudget? { registry.budget }
    /// Whether it acts for an image that only a peer says is public.
    package var isForReportedImage: Bool { registry.requester?.isAnonymous == true }

    package func acting(for requester: Requester?) -> PieceFetcher {
        var copy = PieceFetcher(registry.acting(for: requester), meter: meter, pieceTimeout: pieceTimeout)
        copy.silence = silence
        copy.priority = priority
        return copy
    }

    /// Has `count` called for the same bytes that the meter records.
    package mutating func alsoCount(_ count: @escaping @Sendable (_ bytes: UInt64, _ isFromPeer: Bool) -> Void) {
        guard let first: DownloadMeter = meter else { return }
        meter = DownloadMeter(admit: first.admit) { bytes, registry, elapsed in
            first.record(bytes, registry, elapsed)
            count(bytes, registry == nil)
        }
    }

    /// Has `body` called whenever the registry is about to be asked, because no peer has delivered.
    package mutating func beforeRegistry(_ body: @escaping @Sendable () -> Void) {
        guard let first = meter else { return }
        let admit: DownloadMeter.Admit = { bytes, registry in
            if registry != nil { body() }
            try await first.admit(bytes, registry)
        }
        meter = DownloadMeter(admit: admit, record: first.record)
    }

    /// Downloads a whole layer and verifies it, or only `piece`, which cannot be verified.
    /// - Parameter isAwaited: whether a pod waits for the layer.
    /// - Returns: the peer that delivered the bytes; nil if the registry did, and they are in `sink`.
    @discardableResult
    package func fetch(
        _ layer: Descriptor, piece: Range<UInt64>? = nil, of repository: Reference, bypassingCaches: Bool = false,
        isAwaited: Bool = true, peers: LayerPeers? = nil, into sink: some BlobSink
    ) async throws -> NodeName? {
        let size: UInt64 = piece.map { UInt64($0.count) } ?? layer.size
        let peer: NodeName? = try await ask(peers, for: size, within: Self.peerTimeout, isLastResort: false)
        try await meter?.admit(size, peer == nil ? repository.registry : nil)
        if let peer { return peer }
        let start: ContinuousClock.Instant = .now
        do {
            if let piece {
                try await read(
                    piece, of: layer, in: repository, bypassingCaches: bypassingCaches, isAwaited: isAwaited, into: sink
                )
            } else {
                try await registry.read(
                    layer, of: repository, bypassingCaches: bypassingCaches, isAwaited: isAwaited,
                    into: sink)
            }
        } catch let error as RegistryError {
            // A peer cannot take back wrong bytes that the sink has passed on, nor repair a layer's file. For a piece,
            // the file that failed is the client's own temporary copy, which a peer does not need.
            guard error.code != .digestMismatch, error.code != .localFile || piece != nil,
                let peer = try await ask(peers, for: size, within: Self.lastResortTimeout, isLastResort: true)
            else { throw error }
            return peer
        }
        meter?.record(size, repository.registry, .now - start)
        return nil
    }

    private func read(
        _ piece: Range<UInt64>, of layer: Descriptor, in repository: Reference, bypassingCaches: Bool,
        isAwaited: Bool, into sink: some BlobSink
    ) async throws {
        let timeout: Duration = pieceTimeout + registry.origin(repository).rateLimitTime
        let message: String = "\(repository.registry) did not deliver \(piece.count) bytes of a layer within \(timeout)"
        let watched = SilenceWatch.Sink(base: sink, watch: silence, repository: repository.name)
        let request: @Sendable () async throws -> Void = {
            try await withTimeout(timeout, throwing: RegistryError(.unreachable, message)) {
                try await registry.read(
                    layer, range: piece, of: repository, priority: priority, bypassingCaches: bypassingCaches,
                    isAwaited: isAwaited, into: watched)
            }
        }
        if let silence { try await silence.run(request, to: repository.name) } else { try await request() }
    }

    /// Runs a request that only peers can answer, under the same limits as a piece. `request` gets its timeout.
    /// - Parameter storedSize: what the same data takes in the registry.
    package func fromPeers<Value>(
        size: UInt64, storedSize: UInt64, _ request: (Duration) async throws -> Value?
    ) async throws -> Value? {
        let start: ContinuousClock.Instant = .now
        guard let value = try await request(Self.peerTimeout) else { return nil }
        meter?.record(storedSize, nil, .now - start)
        try await meter?.admit(size, nil)
        return value
    }

    /// Downloads a piece into memory, without peers. It is **not** verified.
    package func piece(
        _ range: Range<UInt64>, of layer: Descriptor, in repository: Reference, bypassingCaches: Bool = false
    ) async throws -> [UInt8] {
        let buffer: BlobBuffer = BlobBuffer(capacity: range.count)
        try await fetch(layer, piece: range, of: repository, bypassingCaches: bypassingCaches, into: buffer)
        return buffer.bytes
    }

    /// The time in which the registry sends the start of a blob, up to about `limit`. Nil if the request fails sooner.
    package func time(toRead bytes: UInt64, of blob: Digest, in repository: Reference, atMost limit: Duration) async
        -> Duration?
    {
        let start: ContinuousClock.Instant = .now
        // Without the blob's size, a registry that ignores ranges causes no temporary copy.
        let result: RangeResult? = try? await withTimeout(limit) {
            try await meter?.admit(bytes, repository.registry)
            return try await registry.blobRange(blob, of: repository, range: 0..<bytes) { _ in .continue }
        }
        let elapsed: Duration = .now - start
        if result != nil { meter?.record(bytes, repository.registry, elapsed) }
        return result != nil || elapsed >= limit ? elapsed : nil
    }

    private func ask(
        _ peers: LayerPeers?, for size: UInt64, within timeout: Duration, isLastResort: Bool
    ) async throws -> NodeName? {
        let start: ContinuousClock.Instant = .now
        guard let peer = try await peers?(timeout, isLastResort) else { return nil }
        meter?.record(size, nil, .now - start)
        return peer
    }
}
