import ChunkCore
import Concurrency
import NIOCore
import Synchronization

/// Answers the peer protocol: parses, limits, asks the suppliers, streams chunks. Safe from any thread.
///
/// Give it to `PeerServer` as its handler.
package final class PeerExchangeServer: PeerRequestHandler {
    /// The parts of chunkd that answer the requests.
    package struct Dependencies: Sendable {
        package let chunks: any ChunkSupplier
        package let gossip: any GossipHandler
        package let mount: any MountHandler
        package let complaints: any ComplaintHandler
        /// Without one, the server answers like a version that has no reports.
        package let reports: (any ReportSupplier)?
        /// Nil unless this node is a holder.
        package let retention: (any RetentionHandler)?

        package init(
            chunks: any ChunkSupplier, gossip: any GossipHandler, mount: any MountHandler,
            complaints: any ComplaintHandler, reports: (any ReportSupplier)? = nil,
            retention: (any RetentionHandler)? = nil
        ) {
            self.chunks = chunks
            self.gossip = gossip
            self.mount = mount
            self.complaints = complaints
            self.reports = reports
            self.retention = retention
        }
    }

    /// Bandwidth and slots; its limits can be changed at any time.
    package let uploads: UploadThrottle
    private let dependencies: Dependencies
    private let disk: WorkQueue
    private let compressor: ChunkCompressor?
    private let observer: PeerServedObserver
    private let spanIDs: @Sendable () -> SpanID
    private let budget = Mutex(RequestBudget(RequestBudget.Limits()))
    private let deliveries = Mutex(DeliveryGauge())
    private let starvation = StarvationMonitor()
    private let start = ContinuousClock.now

    /// Time after which an idle connection is closed that carried a mount request. A mounting node asks again within
    /// three seconds. All nodes that mount an image ask the same three trackers, which would have no connections left
    /// if each node kept one for long.
    package static let idleAfterMount = Duration.seconds(5)

    /// Minimum time that an answer waits for a slot, whatever the request says.
    private static let slotTimeout = Duration.seconds(2)

    /// `disk` reads data that is not in the page cache. Without a `compressor`, all chunks are sent raw.
    /// `spanIDs` makes the ids for the spans of answers within traces.
    package init(
        _ dependencies: Dependencies, uploads: UploadThrottle, disk: WorkQueue, compressor: ChunkCompressor? = nil,
        spanIDs: @escaping @Sendable () -> SpanID = PeerExchangeServer.randomSpanID,
        observer: @escaping PeerServedObserver = { _ in }
    ) {
        self.dependencies = dependencies
        self.uploads = uploads
        self.disk = disk
        self.compressor = compressor
        self.spanIDs = spanIDs
        self.observer = observer
    }

    package static let randomSpanID: @Sendable () -> SpanID = {
        var random = SystemRandomNumberGenerator()
        return SpanID(using: &random)
    }

    package func bodyLimit(method: String, target: String) -> Int {
        switch try? PeerCall(method: method, target: target, header: { _ in nil }) {
        case .gossip: PeerProtocol.maxGossipBytes
        case .mount: PeerProtocol.maxMountBytes
        case .retain: dependencies.retention == nil ? 0 : PeerProtocol.maxRetainBytes
        case .chunks, .residency, .part, .complaint, .report, .probe, nil: 0
        }
    }

    package func respond(to request: PeerRequest) async -> PeerResponse {
        let began = ContinuousClock.now
        var call: PeerCall
        do throws(PeerCallError) {
            call = try PeerCall(method: request.method, target: request.target, header: request.header)
        } catch {
            tell(ActiveRequest(peer: request.peer, call: nil, began: began), .malformed, error.reason.rawValue)
            return Self.refusal(error.status, error.reason.rawValue)
        }
        var asked = ActiveRequest(peer: request.peer, call: call, began: began)
        if let sample = request.delivery { deliveries.withLock { $0.note(sample, to: request.peer) } }
        if case .chunks(var wanted) = call {
            // The kernel does not see this node's own limits.
            if let offer = wanted.compression, !uploads.limits.limitsRate {
                wanted.compression = deliveries.withLock { $0.corrected(offer, of: request.peer) }
                // The client has measured this node's CPU instead of the link, and compression would make that worse.
                if starvation.isStarved { wanted.compression?.linkRate = nil }
            }
            if let asker = wanted.trace {
                // The supplier gets the span of this answer as the asking span.
                asked.parent = asker.span
                wanted.trace = TraceContext(trace: asker.trace, span: spanIDs())
            }
            call = .chunks(wanted)
            asked.call = call
        }
        // Gossip never stops, and would keep an idle node measuring.
        if ![.gossip, .report, .retain].contains(call.kind) { starvation.measure() }
        var response: PeerResponse = await respond(to: request, call, asked)
        if starvation.isStarved { response.headers.append((PeerProtocol.starvedField, "1")) }
        return response
    }

    /// A request that is being answered.
    private struct ActiveRequest {
        let peer: NodeName
        var call: PeerCall?
        let began: ContinuousClock.Instant
        var parent: SpanID?
    }

    private func respond(to request: PeerRequest, _ call: PeerCall, _ asked: ActiveRequest) async -> PeerResponse {
        let verdict = budget.withLock { $0.begin(request.peer, call.kind, now: asked.began - start) }
        guard verdict == .go else {
            tell(asked, .busy, PeerDenial.rate.rawValue)
            return Self.busy(.seconds(1), [], reason: PeerDenial.rate.rawValue)
        }
        defer { budget.withLock { $0.end(request.peer, call.kind) } }
        switch call {
        case .chunks(let wanted):
            let answer = await dependencies.chunks.chunks(wanted, for: request.peer)
            return await stream(answer, at: wanted.at, wanted.rank, wanted.wait, asked)
        case .part(let wanted):
            let answer = await dependencies.chunks.part(wanted, for: request.peer)
            return await stream(answer, at: 0, wanted.rank, wanted.wait, asked)
        case .residency(let blob, let proof): return await residency(blob, proof, asked)
        case .gossip:
            let answer = await dependencies.gossip.gossip(request.body, from: request.peer)
            charge(request.peer, bytes: request.body.count + (answer?.count ?? 0))
            return frame(answer, asked)
        case .mount:
            let answer = await dependencies.mount.mount(request.body, from: request.peer)
            charge(request.peer, bytes: request.body.count + (answer?.count ?? 0))
            var response = frame(answer, asked)
            response.idleTimeout = TimeAmount(Self.idleAfterMount)
            return response
        case .complaint(let complaint):
            await dependencies.complaints.complaint(complaint, from: request.peer)
            tell(asked, .sent)
            return PeerResponse(204)
        case .report: return await report(asked)
        case .retain: return await retain(request.body, asked)
        case .probe:
            charge(request.peer, bytes: PeerProtocol.probeBytes)
            tell(asked, .sent)
            return PeerResponse(200, body: .bytes([UInt8](repeating: 0, count: PeerProtocol.probeBytes)))
        }
    }

    /// Charges a peer for costs other than chunks, in bytes. A peer over its budget is refused for a while.
    package func charge(_ peer: NodeName, bytes: Int) { budget.withLock { $0.charge(peer, bytes) } }

    private func stream(
        _ answer: ChunkAnswer, at chunk: Int, _ rank: PeerRank, _ wait: Duration, _ asked: ActiveRequest
    ) async -> PeerResponse {
        switch answer {
        case .found(let found, let residency, let ended):
            let timeout = max(wait, Self.slotTimeout)
            guard let id = await uploads.open(asked.peer, rank, timeout: timeout) else {
                ended(false)
                tell(asked, .busy, "slots")
                return Self.busy(.seconds(1), [], reason: "slots")
            }
            var response = send(found, asked.call, slot: id) { [weak self] outcome, bytes, wireBytes in
                ended(outcome == .sent)
                self?.tell(asked, outcome, bytes: bytes, wireBytes: wireBytes)
            }
            response.headers += [("Content-Type", "application/octet-stream")] + Self.field(residency, chunk)
            return response
        case .absent(let residency):
            tell(asked, .absent)
            return PeerResponse(404, headers: Self.field(residency, chunk))
        case .busy(let retryAfter, let suppliers):
            tell(asked, .busy, "holders")
            return Self.busy(retryAfter, suppliers, reason: "busy")
        case .refused(let denial):
            tell(asked, .denied, denial.rawValue)
            return Self.refusal(403, denial.rawValue)
        }
    }

    /// Sends records if compression pays for this request, and otherwise the plain bytes.
    private func send(
        _ found: [ChunkBytes], _ call: PeerCall?, slot: UInt64, onClose: @escaping RecordStream.OnClose
    ) -> PeerResponse {
        if case .chunks(let request) = call, let compressor, compressor.pays(for: request) {
            let chunks: [[ChunkBytes]] = found.compactMap(\.chunks)
            if chunks.count == found.count {
                let stream = RecordStream(
                    Array(chunks.joined()), of: request, .init(gate: uploads, disk: disk, compressor: compressor),
                    id: slot, onClose: onClose)
                return PeerResponse(
                    200, headers: [(PeerProtocol.encodingField, PeerProtocol.recordsEncoding)], body: .chunked(stream))
            }
        }
        let stream = ChunkStream(found, gate: uploads, id: slot, disk: disk) { onClose($0, $1, $1) }
        return PeerResponse(200, body: .source(stream, length: stream.length))
    }

    private func residency(_ blob: WireID, _ proof: WireID, _ asked: ActiveRequest) async -> PeerResponse {
        guard let known = await dependencies.chunks.residency(blob: blob, proof: proof, for: asked.peer) else {
            tell(asked, .absent)
            return PeerResponse(404)
        }
        let bits = known.residency.bits
        tell(asked, .sent, bytes: UInt64(bits.count))
        return PeerResponse(
            200,
            headers: [
                ("Content-Type", "application/octet-stream"), (PeerProtocol.chunksField, String(known.chunkCount)),
            ], body: .bytes(bits))
    }

    private func report(_ asked: ActiveRequest) async -> PeerResponse {
        guard let reports = dependencies.reports else {
            tell(asked, .absent)
            return Self.refusal(404, PeerCallError.Reason.unknownPath.rawValue)
        }
        guard let bytes = await reports.report() else {
            tell(asked, .busy)
            return Self.busy(.seconds(1), [], reason: "busy")
        }
        charge(asked.peer, bytes: bytes.count)
        tell(asked, .sent, bytes: UInt64(bytes.count))
        return PeerResponse(200, headers: [("Content-Type", "application/octet-stream")], body: .bytes(bytes))
    }

    private func retain(_ body: [UInt8], _ asked: ActiveRequest) async -> PeerResponse {
        guard let retention = dependencies.retention else {
            tell(asked, .absent)
            return Self.refusal(404, PeerCallError.Reason.unknownPath.rawValue)
        }
        let answer: [UInt8]? = await retention.retain(body, from: asked.peer)
        charge(asked.peer, bytes: body.count + (answer?.count ?? 0))
        var response: PeerResponse = frame(answer, asked, type: "application/json")
        // All nodes call the same few holders.
        response.idleTimeout = TimeAmount(Self.idleAfterMount)
        return response
    }

    private func frame(_ bytes: [UInt8]?, _ asked: ActiveRequest, type: String = "application/x-protobuf")
        -> PeerResponse
    {
        guard let bytes else {
            tell(asked, .malformed, "frame")
            return Self.refusal(400, "frame")
        }
        tell(asked, .sent, bytes: UInt64(bytes.count))
        return PeerResponse(200, headers: [("Content-Type", type)], body: .bytes(bytes))
    }

    // MARK: Answers

    private static func refusal(_ status: Int, _ reason: String) -> PeerResponse {
        PeerResponse(status, headers: [(PeerProtocol.reasonField, reason)])
    }

    private static func busy(_ retryAfter: Duration, _ suppliers: [NodeName], reason: String) -> PeerResponse {
        // Whole seconds, as RFC 9110 section 10.2.3 requires, and rounded to the nearest. If they were rounded up, a
        // delay of 50 ms would cost a reader one second.
        let seconds = (retryAfter.wholeMilliseconds + 500) / 1000
        var headers: [(name: String, value: String)] = [
            ("Retry-After", String(seconds)), (PeerProtocol.reasonField, reason),
        ]
        if !suppliers.isEmpty {
            let names = suppliers.prefix(PeerProtocol.maxSuppliers).map(\.text).joined(separator: ",")
            headers.append((PeerProtocol.suppliersField, names))
        }
        return PeerResponse(503, headers: headers)
    }

    private static func field(_ residency: PeerResidency?, _ chunk: Int) -> [(name: String, value: String)] {
        residency.map { [(PeerProtocol.residencyField, $0.window(around: chunk).headerValue)] } ?? []
    }

    private func tell(
        _ asked: ActiveRequest, _ outcome: PeerServed.Outcome, _ detail: String = "", bytes: UInt64 = 0,
        wireBytes: UInt64? = nil
    ) {
        var request: ChunkRequest?
        if case .chunks(let wanted) = asked.call { request = wanted }
        observer(
            PeerServed(
                peer: asked.peer, kind: asked.call?.kind ?? .unknown, request: request, parent: asked.parent,
                outcome: outcome, detail: detail, bytes: bytes,
                wireBytes: wireBytes ?? bytes, elapsed: ContinuousClock.now - asked.began))
    }
}
