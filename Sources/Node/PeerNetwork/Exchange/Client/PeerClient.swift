import ChunkCore
import Gossip
import HTTPTransfer
import Synchronization

/// The result of a chunk request. Value type.
package enum ChunkFetchResult: Sendable, Equatable {
    /// The raw size of what was handed to the sinks: whole chunks, unless a sink stopped the transfer. They are **not**
    /// verified.
    case delivered(bytes: UInt64, residency: PeerResidency?)
    /// The peer does not have the chunk. `residency` says which chunks it has.
    case absent(residency: PeerResidency?)
    /// The peer is busy. The chunk can be requested later, or from one of `suppliers`.
    case busy(retryAfter: Duration, suppliers: [NodeName])
    /// The peer refuses the chunk. `reason` is one of `PeerDenial`, or else `unknown`.
    case refused(reason: String)
}

/// Calls to peers. Safe from any thread.
///
/// Gossip has its own connections and its own thread, so that it never waits for a chunk.
package final class PeerClient: Sendable {
    /// Limits of calls. The time that a request lets the peer wait is added to `firstByte`.
    package struct Limits: Sendable {
        /// Long enough for one lost SYN, which TCP repeats after a second.
        package var connect = Duration.milliseconds(1300)
        /// Time from the request to the first byte of the answer.
        package var firstByte = Duration.seconds(3)
        /// Time for a whole gossip exchange. The prober sets shorter limits.
        package var gossip = Duration.seconds(5)
        /// Limits of chunk requests at once per peer, on demand and ahead.
        package var onDemandPerPeer = 8
        package var prefetchPerPeer = 12
        /// Limits of idle connections that are kept for chunks and for gossip, all peers together.
        package var idleConnections = 128
        package var idleGossipConnections = 32

        package init() {}

        /// Limits of the connections for chunks.
        package var chunks: TransferLimits {
            TransferLimits(
                onDemandPerOrigin: onDemandPerPeer, prefetchPerOrigin: prefetchPerPeer,
                maxIdleConnections: idleConnections, maxHeaderCount: 32, maxHeaderBytes: 8192)
        }
    }

    private let limits: Limits
    private let bulk: PeerHTTP
    private let messages: PeerHTTP
    /// Separate, so that the handshakes of a survey delay neither chunks nor gossip.
    private let reports: PeerHTTP
    private let received: Mutex<[NodeName: PeerBytes]> = Mutex([:])
    /// Limit of peers in `receivedBytes`. A new one replaces the one that has sent the least.
    private static let maxCountedPeers: Int = 16_384
    private let links: Mutex<[NodeName: PeerLink]> = Mutex([:])
    /// Limit of peers whose links are remembered. Beyond it, all are measured anew.
    private static let maxLinks: Int = 4096
    private let onReceived: @Sendable (_ wireBytes: UInt64, _ from: NodeName) -> Void
    private let onStarved: @Sendable (NodeName) -> Void

    /// Bytes of chunks and parts that each peer has delivered.
    package var receivedBytes: [NodeName: PeerBytes] { received.withLock { $0 } }

    /// `onReceived` gets the body bytes of each response with chunks or a part, as they were sent. It must not block.
    /// `onTimeout` and `slowdown` are as for `PeerHTTP`. `onStarved` is called for a response that reports a shortage of
    /// CPU time, and must not block either.
    package init(
        store: IdentityStore, limits: Limits = Limits(), observer: @escaping PeerTransportObserver = { _ in },
        onReceived: @escaping @Sendable (_ wireBytes: UInt64, _ from: NodeName) -> Void = { _, _ in },
        onTimeout: @escaping @Sendable (NodeName) -> Void = { _ in },
        onStarved: @escaping @Sendable (NodeName) -> Void = { _ in },
        slowdown: @escaping @Sendable (NodeName) -> Int = { _ in 1 }
    ) {
        self.onStarved = onStarved
        self.limits = limits
        self.onReceived = onReceived
        bulk = PeerHTTP(
            store: store, limits: limits.chunks, observer: observer, onTimeout: onTimeout, slowdown: slowdown)
        reports = PeerHTTP(store: store, limits: limits.chunks, observer: observer)
        messages = PeerHTTP(
            store: store,
            limits: TransferLimits(
                onDemandPerOrigin: 4, prefetchPerOrigin: 2, maxIdleConnections: limits.idleGossipConnections,
                maxHeaderCount: 32, maxHeaderBytes: 8192),
            observer: observer, onTimeout: onTimeout, slowdown: slowdown)
    }

    /// The bytes per second at which a peer's responses have lately crossed the link; nil until that is known.
    package func linkRate(from peer: NodeName) -> Int? { links.withLock { $0[peer] }?.rate }

    private func link(from peer: NodeName) -> PeerLink {
        links.withLock { links in
            if let link: PeerLink = links[peer] { return link }
            if links.count >= Self.maxLinks { links = [:] }
            let link = PeerLink()
            links[peer] = link
            return link
        }
    }

    /// Begins a chunk request. The control of the handle resumes it after a `.pause`, or cancels it.
    package func begin() throws(PeerError) -> PeerHTTP.Handle { try bulk.begin() }

    /// Fetches consecutive chunks and streams their bytes into `sink`, on the transfer thread. `limit` is the total
    /// size of the requested chunks in bytes; an answer that announces more is `unexpected`. `firstByte` replaces the
    /// client's own limit for the time to the first byte. A request with `compression` needs `frames`.
    package func fetch(
        _ request: ChunkRequest, from peer: PeerEndpoint, limit: UInt64, firstByte: Duration? = nil,
        handle: PeerHTTP.Handle, frames: FrameSink? = nil,
        sink: @escaping @Sendable (UnsafeRawBufferPointer) -> SinkDecision
    ) async throws(PeerError) -> ChunkFetchResult {
        try await stream(
            .chunks(request), priority: request.rank == .demand ? .onDemand : .prefetch,
            firstByte: firstByte ?? limits.firstByte + request.wait, from: peer, limit: limit, handle: handle,
            frames: frames, sink: sink)
    }

    /// Fetches a part of an image; `size` is its size in bytes. The bytes are **not** verified.
    package func fetch(
        _ request: PartRequest, from peer: PeerEndpoint, size: UInt64, priority: TransferPriority = .onDemand,
        sink: @escaping @Sendable (UnsafeRawBufferPointer) -> SinkDecision
    ) async throws(PeerError) -> ChunkFetchResult {
        try await stream(
            .part(request), priority: priority, firstByte: limits.firstByte + request.wait, from: peer, limit: size,
            handle: try bulk.begin(), sink: sink)
    }

    private func stream(
        _ call: PeerCall, priority: TransferPriority, firstByte: Duration, from peer: PeerEndpoint, limit: UInt64,
        handle: PeerHTTP.Handle, frames: FrameSink? = nil, sink: @escaping ChunkResponse.Sink
    ) async throws(PeerError) -> ChunkFetchResult {
        var http = PeerHTTP.Call(.get, call.target)
        http.headers = call.headers
        http.priority = priority
        http.bufferSize = .blob
        http.timeouts = PeerHTTP.timeouts(connect: limits.connect, firstByte: firstByte)
        let response = ChunkResponse(limit: limit, link: link(from: peer.name), frames: frames, sink: sink)
        defer { response.end() }
        let receiver = TransferSink(
            head: { [self] head in
                reportIfStarved(head, of: peer.name)
                return response.begin(head)
            }, body: { response.take($0) })
        let result: TransferResult
        do throws(PeerError) {
            result = try await bulk.perform(http, to: peer, handle, sink: receiver)
        } catch {
            onReceived(error.bytesDelivered, peer.name)
            throw error
        }
        onReceived(result.bytesReceived, peer.name)
        let head = result.head
        // A long body may have outlasted the first report.
        reportIfStarved(head, of: peer.name)
        switch head.status {
        case 200:
            guard response.isAccepted else {
                let found = head.contentLength.map(String.init) ?? "no"
                throw PeerError(
                    .unexpected,
                    "\(peer.name): \(call.kind.rawValue) of \(limit) bytes at most, response of \(found) bytes")
            }
            guard let bytes: UInt64 = response.rawBytes(of: result) else {
                var error = PeerError(.unexpected, "\(peer.name): malformed records of chunks")
                error.isCorrupt = true
                throw error
            }
            count(bytes, of: call.kind, from: peer.name)
            return .delivered(bytes: bytes, residency: Self.residency(head))
        case 404: return .absent(residency: Self.residency(head))
        case 503: return .busy(retryAfter: Self.retryAfter(head), suppliers: Self.suppliers(head))
        case 403: return .refused(reason: Self.denial(head))
        default: throw Self.unexpected(peer, call, head)
        }
    }

    private func count(_ bytes: UInt64, of kind: PeerCall.Kind, from peer: NodeName) {
        received.withLock { received in
            if received.count >= Self.maxCountedPeers, received[peer] == nil,
                let least = received.min(by: { $0.value.all < $1.value.all })
            {
                received[least.key] = nil
            }
            received[peer, default: PeerBytes()].add(bytes, of: kind)
        }
    }

    /// Requests a peer's report within `Survey.requestTimeout`, on a connection that is then closed.
    package func report(of peer: PeerEndpoint) async -> Result<NodeReport, Survey.Failure> {
        var http: PeerHTTP.Call = PeerHTTP.Call(.get, PeerCall.report.target)
        http.headers = [("Connection", "close")]
        let limit: Duration = Survey.requestTimeout
        // The total expires first, so a silent node always counts as a timeout.
        http.timeouts = PeerHTTP.timeouts(connect: limit * 2, firstByte: limit * 2, total: limit)
        let result: TransferResult
        do throws(PeerError) {
            result = try await reports.perform(
                http, to: peer, try reports.begin(), sink: .collecting(limit: NodeReport.maxBytes))
        } catch {
            switch error.code {
            case .noIdentity, .denied, .untrusted, .handshake: return .failure(.refused)
            case .unreachable, .broken, .cancelled: return .failure(.unreachable)
            case .peerOverloaded, .overloaded: return .failure(.busy)
            case .timeout: return .failure(.timeout)
            case .unexpected: return .failure(.invalidResponse)
            }
        }
        switch result.head.status {
        case 200: return Result { try NodeReport(decoding: result.body) }.mapError { _ in .invalidResponse }
        case 503: return .failure(.busy)
        default: return .failure(.invalidResponse)
        }
    }

    /// The chunks of a blob that a peer has; nil when the peer does not know the blob.
    package func residency(
        blob: WireID, proof: WireID, of peer: PeerEndpoint
    ) async throws(PeerError) -> (residency: PeerResidency, chunkCount: Int)? {
        let call = PeerCall.residency(blob: blob, proof: proof)
        let result = try await message(.get, call, nil, to: peer, limit: PeerProtocol.maxResidencyBytes, total: nil)
        if result.head.status == 404 { return nil }
        guard result.head.status == 200, let text = result.head.first(PeerProtocol.chunksField),
            let count = decimal(text), result.body.count == (count + 7) / 8,
            let residency = PeerResidency(first: 0, bits: result.body)
        else { throw Self.unexpected(peer, call, result.head) }
        return (residency, count)
    }

    /// Sends a gossip frame and returns the peer's answer, within `timeout` in all.
    package func gossip(
        _ frame: [UInt8], to peer: PeerEndpoint, timeout: Duration? = nil
    ) async throws(PeerError) -> [UInt8] {
        let result = try await message(
            .post, .gossip, frame, to: peer, limit: PeerProtocol.maxGossipBytes, total: timeout ?? limits.gossip)
        guard result.head.status == 200 else { throw Self.unexpected(peer, .gossip, result.head) }
        return result.body
    }

    /// Sends a gossip frame to the node at an address, whatever its name. Returns the node's name and its answer.
    package func greet(_ frame: [UInt8], at address: PeerAddress) async throws(PeerError) -> (NodeName, [UInt8]) {
        var http = PeerHTTP.Call(.post, PeerCall.gossip.target)
        http.body = frame
        http.timeouts = PeerHTTP.timeouts(connect: limits.connect, firstByte: limits.firstByte, total: limits.gossip)
        let (name, result) = try await messages.perform(
            http, at: address, try messages.begin(), sink: .collecting(limit: PeerProtocol.maxGossipBytes))
        guard result.head.status == 200 else {
            throw PeerError(
                .unexpected, "\(name) at \(address): gossip was answered with \(result.head.status)",
                status: result.head.status)
        }
        return (name, result.body)
    }

    /// Asks a tracker for the other interested nodes, in one round trip.
    package func mount(
        _ request: [UInt8], to peer: PeerEndpoint, timeout: Duration? = nil
    ) async throws(PeerError) -> [UInt8] {
        let result = try await message(
            .post, .mount, request, to: peer, limit: PeerProtocol.maxMountBytes, total: timeout ?? limits.gossip,
            connect: timeout)
        guard result.head.status == 200 else { throw Self.unexpected(peer, .mount, result.head) }
        return result.body
    }

    /// Offers images to a holder. It takes no connection from the membership's probes.
    package func retain(_ request: [UInt8], at peer: PeerEndpoint) async throws(PeerError) -> [UInt8] {
        var http = PeerHTTP.Call(.post, PeerCall.retain.target)
        http.body = request
        http.timeouts = PeerHTTP.timeouts(connect: .seconds(3), firstByte: .seconds(5), total: .seconds(10))
        let result: TransferResult = try await reports.perform(
            http, to: peer, try reports.begin(), sink: .collecting(limit: PeerProtocol.maxRetainBytes))
        guard result.head.status == 200 else { throw Self.unexpected(peer, .retain, result.head) }
        return result.body
    }

    /// Tells a peer that it sent wrong bytes.
    package func complain(_ complaint: PeerComplaint, to peer: PeerEndpoint) async throws(PeerError) {
        let call = PeerCall.complaint(complaint)
        let result = try await message(.post, call, [], to: peer, limit: 0, total: limits.gossip)
        guard result.head.status == 204 || result.head.status == 503 else {
            throw Self.unexpected(peer, call, result.head)
        }
    }

    /// Whether a peer lets a probe on a new connection time out.
    package func ignoresProbe(_ peer: PeerEndpoint, inSmallPackets: Bool, within time: Duration) async -> Bool {
        var http: PeerHTTP.Call = PeerHTTP.Call(.get, PeerCall.probe.target)
        // This priority has connections of its own, so the probe waits for no other request.
        (http.priority, http.usesNewConnection, http.usesSmallPackets) = (.bulk, true, inSmallPackets)
        http.timeouts = PeerHTTP.timeouts(connect: time * 2, firstByte: time * 2, total: time)
        do throws(PeerError) {
            _ = try await bulk.perform(
                http, to: peer, try bulk.begin(), sink: .collecting(limit: PeerProtocol.probeBytes))
            return false
        } catch { return error.code == .timeout }
    }

    /// Ends all calls and threads.
    package func shutDown() async {
        await bulk.shutDown()
        await messages.shutDown()
        await reports.shutDown()
    }

    private func message(
        _ method: TransferRequest.Method, _ call: PeerCall, _ body: [UInt8]?, to peer: PeerEndpoint, limit: Int,
        total: Duration?, connect: Duration? = nil
    ) async throws(PeerError) -> TransferResult {
        var http = PeerHTTP.Call(method, call.target)
        http.body = body
        http.timeouts = PeerHTTP.timeouts(
            connect: connect ?? min(limits.connect, total ?? limits.connect), firstByte: limits.firstByte, total: total)
        let result = try await messages.perform(http, to: peer, try messages.begin(), sink: .collecting(limit: limit))
        reportIfStarved(result.head, of: peer.name)
        return result
    }

    // MARK: Fields of answers

    private func reportIfStarved(_ head: ResponseHead, of peer: NodeName) {
        if head.first(PeerProtocol.starvedField) == "1" { onStarved(peer) }
    }

    private static func residency(_ head: ResponseHead) -> PeerResidency? {
        head.first(PeerProtocol.residencyField).flatMap { PeerResidency(headerValue: $0) }
    }

    private static func retryAfter(_ head: ResponseHead) -> Duration {
        // One minute at most. A peer that names a longer time is asked again anyway.
        .seconds(min(60, head.first("Retry-After").flatMap { decimal($0) } ?? 1))
    }

    private static func suppliers(_ head: ResponseHead) -> [NodeName] {
        guard let text = head.first(PeerProtocol.suppliersField) else { return [] }
        return text.split(separator: ",").prefix(PeerProtocol.maxSuppliers).compactMap { NodeName($0) }
    }

    private static func denial(_ head: ResponseHead) -> String {
        head.first(PeerProtocol.reasonField).flatMap { PeerDenial(rawValue: $0) }?.rawValue ?? "unknown"
    }

    private static func unexpected(_ peer: PeerEndpoint, _ call: PeerCall, _ head: ResponseHead) -> PeerError {
        let reason = head.first(PeerProtocol.reasonField).map { " (\($0.prefix(40)))" } ?? ""
        return PeerError(
            .unexpected, "\(peer.name): \(call.kind.rawValue) returned \(head.status)\(reason)", status: head.status)
    }
}
