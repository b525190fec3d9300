import ChunkCore
import FetchScheduling
import Gossip

/// The serving side: a node's peer server, the registry, and nodes that lie.
extension DistributionSimulation {
    /// Number of chunks of one answer that are on their way at once, as in a TCP window.
    private static let window = 2

    /// Serves a request or refuses it, by the rules of `SharedBlobTable.look`.
    mutating func serve(_ request: DistributionMessage.Request, to asker: Int, at node: DistributionNode) {
        guard simulation.now >= node.loaded else {
            noteAnswered(request.id, to: asker, at: node)
            return send(.end(id: request.id, .absent(nil)), from: node.number, to: asker)
        }
        let first = request.chunks.lowerBound
        // A child waits only for its own download from the registry, since it may be waiting for the asker.
        let isChild: Bool = options.objects == .piece && !request.fetch
        let isComing =
            request.wait > .zero && node.isPending(first)
            && (!isChild || node.sought.values.contains { $0.number == first && $0.request == nil })
        let segment: UInt64 = options.objects?.segment(of: first) ?? layout.segment(of: first)
        let mayFetch =
            request.fetch && node.begun != nil
            && ContentIndex.mayAsk(nodes[asker].name, node.name, wireID, segment: segment)
        guard node.resident[first] || isComing || mayFetch else {
            noteAnswered(request.id, to: asker, at: node)
            return send(.end(id: request.id, .absent(node.window(from: first))), from: node.number, to: asker)
        }
        let id = node.nextUpload
        node.nextUpload += 1
        node.uploads[id] = .init(to: asker, request: request, next: first)
        node.uploadOf[.init(to: asker, id: request.id)] = id
        if mayFetch, !isComing { relay(request.chunks, at: node) }
        pump(id, at: node)
    }

    /// Whether the upload admission has a slot for an upload whose next chunk is here. If not, the asker is told.
    private mutating func hasSlot(_ id: UInt64, _ upload: DistributionNode.Upload, at node: DistributionNode) -> Bool {
        guard upload.ticket == nil, options.objects == nil else { return true }
        let segment = layout.segment(of: upload.next)
        switch node.admission.ask(
            nodes[upload.to].name, wireID, segment: segment, rank: upload.request.rank, now: simulation.now)
        {
        case .busy(let retryAfter, let suppliers):
            finish(id, at: node, .busy(retryAfter: retryAfter, suppliers: suppliers))
            return false
        case .serve(let ticket):
            node.uploads[id]?.ticket = ticket
            counts.mostUploads = max(counts.mostUploads, node.admission.active)
            return true
        }
    }

    /// Fetches chunks that other nodes asked this node to fetch.
    private mutating func relay(_ chunks: Range<Int>, at node: DistributionNode) {
        if let kind = options.objects { return search(chunks.lowerBound, kind, at: node) }
        let keys = chunks.filter { !node.resident[$0] }.map { ChunkKey(Self.blob, $0) }
        if !keys.isEmpty { perform(.want(keys, .relayed, repair: false), at: node) }
    }

    /// Sends the chunks that are here, waits for those on their way, and ends the upload when it is done.
    mutating func pump(_ id: UInt64, at node: DistributionNode) {
        while let upload = node.uploads[id], upload.onTheWay < Self.window {
            guard upload.next < upload.request.chunks.upperBound else {
                if upload.onTheWay == 0 { finish(id, at: node, nil) }
                return
            }
            if node.resident[upload.next] {
                guard hasSlot(id, upload, at: node) else { return }
                node.uploads[id]?.next += 1
                node.uploads[id]?.onTheWay += 1
                node.uploads[id]?.progress += 1
                if let ticket = node.uploads[id]?.ticket { node.admission.noteSent(ticket, now: simulation.now) }
                send(
                    .chunk(id: upload.request.id, chunk: upload.next, content: Self.content(of: upload.next)),
                    from: node.number, to: upload.to, payload: layout.index[upload.next].size)
            } else if upload.progress == 0, node.isPending(upload.next) {
                // The answer begins with the first chunk, and continues with the consecutive ones that are here by
                // then.
                if node.waiting[upload.next]?.contains(id) != true { node.waiting[upload.next, default: []].append(id) }
                schedule(
                    .uploadEnd(node: node.number, upload: id, progress: upload.progress),
                    at: simulation.now + upload.request.wait)
                return
            } else {
                // The answer has as many consecutive chunks as are here.
                if upload.onTheWay == 0 { finish(id, at: node, .over) }
                return
            }
        }
    }

    /// Sends the next chunk of an answer, because one has arrived.
    mutating func sendMore(from: Int, to node: DistributionNode, _ id: UInt64) {
        let sender = nodes[from]
        guard sender.isUp, let upload = sender.uploadOf[.init(to: node.number, id: id)] else { return }
        sender.uploads[upload]?.onTheWay -= 1
        pump(upload, at: sender)
    }

    /// Ends an upload, and sends `end` to the asker. `end` is nil when the asker needs no message.
    mutating func finish(_ id: UInt64, at node: DistributionNode, _ end: DistributionMessage.End?) {
        guard let upload = node.uploads.removeValue(forKey: id) else { return }
        node.uploadOf[.init(to: upload.to, id: upload.request.id)] = nil
        if let ticket = upload.ticket { node.admission.finish(ticket) }
        noteAnswered(upload.request.id, to: upload.to, at: node)
        if let end { send(.end(id: upload.request.id, end), from: node.number, to: upload.to) }
    }

    /// Ends the uploads that wait for a chunk which will not come.
    mutating func giveUpWaiting(_ chunk: Int, at node: DistributionNode) {
        for upload in node.waiting.removeValue(forKey: chunk) ?? [] where node.uploads[upload]?.onTheWay == 0 {
            finish(upload, at: node, .over)
        }
    }

    // MARK: - Liars

    mutating func lie(_ request: DistributionMessage.Request, to asker: Int, at node: DistributionNode) {
        switch node.lie {
        case .wrongBytes:
            for chunk in request.chunks.prefix(Self.window) {
                send(
                    .chunk(id: request.id, chunk: chunk, content: ~Self.content(of: chunk)), from: node.number,
                    to: asker,
                    payload: layout.index[chunk].size)
            }
        case .claiming:
            // The node has no chunk, and names others that were never given one.
            noteAnswered(request.id, to: asker, at: node)
            let names = (0..<4).map { _ in nodes[Int(simulation.random.next() % UInt64(nodes.count))].name }
            send(.end(id: request.id, .busy(retryAfter: .zero, suppliers: names)), from: node.number, to: asker)
        case .stalling, nil: break
        }
    }

    // MARK: - The registry

    mutating func takeAtRegistry(_ message: DistributionMessage, from: Int) {
        switch message {
        case .ask(let request):
            guard registryStreams.count < options.registryRequests else {
                counts.tooMany += 1
                return send(
                    .end(id: request.id, .busy(retryAfter: .seconds(1), suppliers: [])), from: options.nodes, to: from)
            }
            registryStreams[.init(to: from, id: request.id)] = .init(next: request.chunks.lowerBound, request: request)
            counts.mostAtRegistry = max(counts.mostAtRegistry, registryStreams.count)
            guard options.registryQueue > .zero else { return beginAnswer(to: from, request.id) }
            let wait = NetworkModel.exponential(mean: options.registryQueue.nanoseconds, &simulation.random)
            schedule(.dequeued(node: from, range: request.id), at: simulation.now + .nanoseconds(wait))
        case .cancel(let id): registryStreams[.init(to: from, id: id)] = nil
        default: break
        }
    }

    mutating func beginAnswer(to number: Int, _ id: UInt64) {
        for _ in 0..<Self.window { sendFromRegistry(to: number, id) }
    }

    mutating func sendFromRegistry(to number: Int, _ id: UInt64) {
        let key = DistributionNode.UploadKey(to: number, id: id)
        guard let stream = registryStreams[key] else { return }
        guard stream.next < stream.request.chunks.upperBound else {
            registryStreams[key] = nil
            return
        }
        registryStreams[key]?.next += 1
        guard let rate: Double = options.connectionRate else { return sendFromRegistry(stream.next, to: number, id) }
        let ready: Duration =
            max(stream.ready, simulation.now) + .seconds(Double(layout.index[stream.next].size) / rate)
        registryStreams[key]?.ready = ready
        schedule(.paced(node: number, range: id, chunk: stream.next), at: ready)
    }

    mutating func sendFromRegistry(_ chunk: Int, to number: Int, _ id: UInt64) {
        send(
            .chunk(id: id, chunk: chunk, content: Self.content(of: chunk)), from: options.nodes, to: number,
            payload: layout.index[chunk].size)
    }
}

/// An open answer of the registry.
struct RegistryStream {
    var next: Int
    let request: DistributionMessage.Request
    /// The time until which the connection's rate limit is used up.
    var ready: Duration = .zero
}
