import AgentTelemetry
import Catalogue
import ChunkModel
import ChunkResolution
import ControlAPI
import Glibc
import LinuxSystem
import Logging
import OCISpec
import Telemetry

extension FetchEngine {
    /// Passes an event to the scheduler, and carries out its directives.
    func perform(_ event: FetchScheduler.Event) {
        for directive in scheduler.handle(event, now: now) {
            switch directive {
            case .locate(let key): toLocate.append(key)
            case .copy(let to, let from): copy(to, from)
            case .fetch(let plan): fetch(plan)
            case .cancel(let id): ranges[id]?.task.cancel()
            case .hasten(let id): ranges[id]?.range.hasten()
            case .fail(let key, let refusal, let reason): fail(key, reason, refusal)
            case .settled(let key, let rank, let resident, let source): noteSettled(key, rank, resident, source)
            case .quarantined(let key, let source): noteQuarantined(key, source)
            case .complain(let peer, let key): parts.peers?.complain(to: peer, of: book[key.blob].key, chunk: key.chunk)
            case .released(let blob):
                parts.logger.notice("source is trusted again", metadata: ["blob": "\(book[blob].key.blob)"])
            case .makeRoom: makeRoom()
            }
        }
        parts.metrics.quarantines.set(scheduler.quarantined.count)
    }

    // MARK: - Looking up

    /// Asks the catalogue for other places of the collected chunks. With only one blob on the node there are none.
    func flushLocates() {
        while !toLocate.isEmpty {
            let keys = toLocate
            toLocate = []
            guard book.count > 1 else {
                noteLocated(keys.map { ($0, []) })
                continue
            }
            let asked = keys.compactMap { key in
                book[key.blob].description.map { (key, $0.layout.index[key.chunk].digest) }
            }
            let catalogue = parts.catalogue
            let metrics = parts.metrics
            let post = self.post
            Task {
                var found: [[ChunkPlace]] = []
                do throws(CatalogueError) { found = try await catalogue.places(of: asked.map(\.1)) } catch {
                    // The error can be ignored: the registry still has the chunks.
                    metrics.catalogueErrors[error.reason].increment()
                }
                post(.located(asked.enumerated().map { ($1.0, $0 < found.count ? found[$0] : []) }))
            }
            return
        }
    }

    /// Passes all answers in one event, so that chunks that are located together are fetched together.
    func noteLocated(_ answers: [(key: ChunkKey, places: [ChunkPlace])]) {
        let plans = plans(for: answers.map(\.key))
        perform(
            .located(
                answers.enumerated().map { number, answer in
                    plans[number].located(answer.key, locals: locals(of: answer.key, answer.places))
                }))
    }

    /// Chooses the peers to ask, with one plan per chunk. Neighbours in the list that are of one blob are planned
    /// together.
    private func plans(for keys: [ChunkKey]) -> [PeerSelector.Plan] {
        guard let peers = parts.peers else { return keys.map { _ in PeerSelector.Plan() } }
        var plans: [PeerSelector.Plan] = []
        var at = 0
        while at < keys.count {
            let blob = keys[at].blob
            let end = keys[at...].firstIndex { $0.blob != blob } ?? keys.count
            let chunks = keys[at..<end].map { ($0.chunk, scheduler.rank(of: $0) ?? .background) }
            if let layout = book[blob].description?.layout {
                plans += peers.plan(chunks, of: book[blob].key, layout: layout)
            }
            // Chunks of a blob without description get an empty plan, as do chunks that the implementation left out.
            while plans.count < end { plans.append(PeerSelector.Plan()) }
            at = end
        }
        return plans
    }

    private func locals(of key: ChunkKey, _ places: [ChunkPlace]) -> [FetchSource] {
        var sources: [FetchSource] = []
        for place in places {
            guard let id = book.existing(place.blob), id != key.blob || place.chunk != key.chunk,
                book[id].handle != nil, book[id].isResident(place.chunk)
            else { continue }
            sources.append(.local(ChunkKey(id, place.chunk)))
            // Two copies are enough: if both are damaged, the registry is asked.
            if sources.count == 2 { break }
        }
        return sources
    }

    // MARK: - Carrying out

    private func copy(_ to: ChunkKey, _ from: ChunkKey) {
        spans.copy(to, now: SpanRecorder.now)
        guard let toHandle = book[to.blob].handle, let fromHandle = book[from.blob].handle else {
            return perform(.filled(to, .unknown, errno: 0))
        }
        gate?.send(
            .copy(
                to: .init(blob: toHandle, chunk: UInt32(to.chunk)),
                from: .init(blob: fromHandle, chunk: UInt32(from.chunk))))
    }

    func fail(
        _ key: ChunkKey, _ reason: FetchScheduler.FailureReason, _ refusal: GateProtocol.Refusal = .inputOutput
    ) {
        missTimes[key] = nil
        record(spans.failed(key, reason: reason.rawValue, now: SpanRecorder.now))
        parts.metrics.noteFailedRead(reason)
        parts.metrics.events.note(
            .readFailed, book[key.blob].description?.reference.name ?? "\(book[key.blob].key.blob)",
            "\(reason.rawValue): chunk \(key.chunk) of \(book[key.blob].key.blob)")
        parts.logger.error(
            "a read failed",
            metadata: [
                "blob": "\(book[key.blob].key.blob)", "chunk": "\(key.chunk)", "reason": "\(reason.rawValue)",
                "errno": "\(refusal.rawValue)",
                "source": "\(book[key.blob].description?.reference.name ?? "unknown")",
            ])
        guard let handle = book[key.blob].handle else { return }
        let code: UInt32 = reason == .deadline && parts.limits.outage != nil ? UInt32(ETIMEDOUT) : refusal.rawValue
        gate?.send(.fail(at: .init(blob: handle, chunk: UInt32(key.chunk)), errno: code))
    }

    private func noteSettled(_ key: ChunkKey, _ rank: FetchRank, _ resident: Bool, _ source: FetchSource?) {
        if let came = missTimes.removeValue(forKey: key), resident { parts.metrics.missSeconds.observe(now - came) }
        if spans.isFollowed(key) {
            record(
                spans.settled(
                    key, isResident: resident, source: source.map { name(of: $0, key.blob) }, now: SpanRecorder.now))
        }
        if resident, case .local = source { parts.metrics.noteLocalCopy() }
        if resident { book[key.blob].setResident(key.chunk) }
        if let peers = parts.peers {
            let blob = book[key.blob].key
            if resident { peers.noteResident(blob, key.chunk) } else { peers.noteFailed(blob, key.chunk) }
        }
        noteBulkSettled(key, resident, source)
        noteRepairSettled(key, resident)
    }

    private func noteQuarantined(_ key: ChunkKey, _ source: FetchSource) {
        parts.metrics.mismatches.increment()
        let entry = book[key.blob]
        let name =
            switch source {
            case .local: "local"
            case .peer: "peer"
            case .registry: self.name(of: source, key.blob)
            }
        parts.metrics.noteFetchError(name, "mismatch")
        if source.peer == nil {
            parts.metrics.events.note(.sourceQuarantined, name, "chunk \(key.chunk) of \(entry.key.blob)")
        }
        parts.logger.critical(
            "corrupt data from a source: quarantined",
            metadata: [
                "blob": "\(entry.key.blob)", "chunk": "\(key.chunk)", "source": "\(name)",
                "peer": "\(source.peer?.text ?? "")", "repository": "\(reference(of: source, key.blob)?.name ?? "")",
            ])
    }

    private func makeRoom() {
        guard !isMakingRoom else { return }
        isMakingRoom = true
        notices.yield(.diskFull)
    }

    // MARK: - Ranges

    private func fetch(_ plan: RangePlan) {
        arenaUsed = now
        let blob = book[plan.blob]
        guard let gate, let handle = blob.handle,
            let description = plan.source.origin.flatMap({ blob.description(at: $0) }) ?? blob.description
        else { return perform(.rangeEnded(id: plan.id, delivered: 0, failure: .permanent)) }
        let trace = spans.fetch(plan, source: name(of: plan.source, plan.blob), now: SpanRecorder.now)
        let payments: Installments? = Installments(bytes: plan.stored.count, unpaid: plan.unpaid)
        let request = SourceRequest(
            plan: plan, blob: blob.key, description: description,
            reference: reference(of: plan.source, plan.blob) ?? description.reference, trace: trace,
            allowance: payments?.allowance)
        let source: (any ChunkSource)? =
            plan.source.peer == nil
            ? plan.source.origin.flatMap { stores[$0]?.source } ?? parts.registries : parts.peers
        guard let exchange = source?.begin(request) else {
            return perform(.rangeEnded(id: plan.id, delivered: 0, failure: .absent))
        }
        let post = self.post
        let range = RangeFetch(
            plan: plan,
            RangeFetch.Dependencies(
                arena: parts.arena, slots: parts.slots, gate: gate, handle: handle, layout: description.layout,
                decoders: description.layout.hasFrames && plan.source.peer == nil ? parts.decoders : nil,
                control: exchange.control, onUndecodable: { post(.undecodable($0, of: plan)) }))
        installments[plan.id] = payments
        ranges[plan.id] = (request, range, Self.run(exchange, range, request, parts, post))
    }

    /// Streams a range, and reports its end when every chunk of it is handed on.
    private static func run(
        _ exchange: SourceExchange, _ range: RangeFetch, _ request: SourceRequest, _ parts: FetchPipeline.Dependencies,
        _ post: @escaping @Sendable (FetchPipeline.Input) -> Void
    ) -> Task<Void, Never> {
        Task {
            let begin = Monotonic.now
            let end = await exchange.run { range.take($0) }
            if let message = end.message, let word = end.word, end.isError {
                parts.metrics.noteFetchError(end.source, word)
                parts.logger.warning(
                    "a range request failed",
                    metadata: [
                        "source": "\(end.source)", "blob": "\(request.stored.digest)",
                        "chunks": "\(request.plan.chunks)", "error": "\(message)",
                    ])
            }
            range.end { delivered, bytes in
                parts.metrics.noteRange(
                    end.source, chunks: delivered, bytes: end.carried ?? bytes,
                    elapsed: .nanoseconds(Int64(Monotonic.now.nanoseconds - begin.nanoseconds)))
                post(.rangeEnded(id: request.plan.id, delivered: delivered, end))
            }
        }
    }
}
