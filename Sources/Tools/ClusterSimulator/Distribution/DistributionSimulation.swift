import ChunkCore
import FetchScheduling
import Gossip
import PeerNetwork

/// Many cold nodes that mount one image at the same moment and read all of it. They run the agent's own scheduler, peer
/// selection, content index and upload admission under virtual time. The registry has a limited rate, and some nodes
/// lie. With `DistributionOptions.objects` they fetch metadata or whole layers instead of chunks.
///
/// The checks: only the image's own bytes are accepted, every miss is answered exactly once, no reader sees an error,
/// and every honest node gets the whole image.
package struct DistributionSimulation {
    static let blob = BlobID(1)

    let options: DistributionOptions
    let layout: BlobLayout
    let reads: [Int]
    let wireID: WireID
    var simulation: Simulation<DistributionMessage>
    var nodes: [DistributionNode] = []
    var numbers: [NodeName: Int] = [:]
    var connections: SimulatedConnections
    var registryStreams: [DistributionNode.UploadKey: RegistryStream] = [:]
    var timers: [UInt64: DistributionTimer] = [:]
    var nextTimer: UInt64 = 1
    var counts = DistributionCounts()
    /// Number of readers that have not finished.
    var unfinished = 0

    /// Runs the simulation. The report has the figures of this run and of a run with one node alone.
    package static func run(_ options: DistributionOptions) -> SimulationReport {
        var report = SimulationReport(
            simulation: "distribution", scenario: options.liars > 0 ? "liars" : "cold-start", nodes: options.nodes,
            seed: options.seed)
        var alone = options
        alone.nodes = 1
        alone.liars = 0
        alone.crashes = 0
        alone.wrongMTUs = 0
        var single = DistributionSimulation(alone)
        single.run()
        var simulation = DistributionSimulation(options)
        simulation.run()
        simulation.report(to: &report, alone: single)
        return report
    }

    init(_ options: DistributionOptions) {
        self.options = options
        layout = Self.layout(options)
        reads = options.reads
        wireID = Self.identifier
        var network = NetworkModel()
        network.minimumLatency = .microseconds(150)
        network.meanJitter = .microseconds(200)
        // The registry is one more node.
        simulation = Simulation(nodes: options.nodes + 1, network: network, seed: options.seed)
        let names = (0..<options.nodes).compactMap { NodeName("node-\($0)") }
        connections = SimulatedConnections(names, descriptors: options.descriptors)
        simulation.shortMessage = 64 << 10
        simulation.setExtraDelay(options.registryLatency, of: options.nodes)
        simulation.setBandwidth(up: options.registryRate, down: nil, of: options.nodes)
        addNodes(names)
    }

    private mutating func addNodes(_ names: [NodeName]) {
        let liars = Int((Double(options.nodes) * options.liars).rounded())
        var order = Array(0..<options.nodes)
        order.shuffle(using: &simulation.random)
        var lies = [DistributionNode.Lie?](repeating: nil, count: options.nodes)
        for (place, number) in order.prefix(liars).enumerated() { lies[number] = .init(rawValue: place % 3) }
        for (number, name) in names.enumerated() {
            simulation.setBandwidth(up: options.nodeRate, down: options.nodeRate, of: number)
            if let wait = options.cpuWait {
                simulation.setStalls(Stalls(running: wait, stalled: wait, longest: wait * 10), of: number)
            }
            nodes.append(
                DistributionNode(
                    number: number, name: name, lie: lies[number], layout: layout, seed: simulation.random.next(),
                    options: options))
            numbers[name] = number
        }
        // All nodes know one another from the start, as in a cluster with a membership that has converged.
        for node in nodes {
            for other in nodes {
                node.index.setMember(other.name, zone: "zone-\(other.number % max(1, options.zones))", now: .zero)
            }
            let delay = Duration.seconds(options.spread * NetworkModel.unit(&simulation.random))
            schedule(.mount(node: node.number), at: delay)
        }
        unfinished = options.nodes - liars
        for number in order.suffix(options.wrongMTUs) { nodes[number].hasWrongMTU = true }
        if let time: Duration = options.connectionsForgotten { schedule(.forgetConnections, at: time) }
        let crashing = order.dropFirst(liars).prefix(options.crashes)
        for number in crashing {
            schedule(.crash(node: number), at: .seconds(1 + 30 * NetworkModel.unit(&simulation.random)))
        }
    }

    private static func layout(_ options: DistributionOptions) -> BlobLayout {
        var chunks: [(end: UInt64, digest: Digest)] = []
        for chunk in 0..<options.chunkCount {
            var bytes = [UInt8](repeating: 0, count: Digest.byteCount)
            for place in 0..<8 { bytes[place] = UInt8(truncatingIfNeeded: content(of: chunk) >> UInt64(8 * place)) }
            guard let digest = Digest(rawBytes: bytes) else { continue }
            chunks.append((UInt64(min((chunk + 1) * options.chunkBytes, options.imageBytes)), digest))
        }
        guard let index = try? ChunkIndex(chunks: chunks) else {
            preconditionFailure("image of \(options.imageBytes) bytes in chunks of \(options.chunkBytes)")
        }
        return BlobLayout(raw: index)
    }

    /// The number that represents a chunk's bytes.
    static func content(of chunk: Int) -> UInt64 { SplitMix64.mix(UInt64(chunk)) }

    private static var identifier: WireID {
        guard let id = WireID(rawBytes: (0..<32).map { UInt8($0) }) else { preconditionFailure("32 bytes are an id") }
        return id
    }

    // MARK: - The loop

    mutating func run() {
        while unfinished > 0, let occurrence = simulation.next(until: options.longest) {
            switch occurrence {
            case .message(let from, let to, let message):
                if to == options.nodes {
                    takeAtRegistry(message, from: from)
                } else {
                    take(message, from: from, at: to)
                }
            case .wake(let number):
                perform(.tick, at: nodes[number])
            case .timer(let token):
                if let timer = timers.removeValue(forKey: token) { fire(timer) }
            }
        }
    }

    mutating func schedule(_ timer: DistributionTimer, at time: Duration) {
        timers[nextTimer] = timer
        simulation.at(time, token: nextTimer)
        nextTimer += 1
    }

    mutating func send(_ message: DistributionMessage, from: Int, to: Int, payload: Int = 0) {
        simulation.send(from: from, to: to, bytes: message.byteCount + payload, message)
    }

    private mutating func fire(_ timer: DistributionTimer) {
        switch timer {
        case .mount(let number): mount(nodes[number])
        case .again(let number, let turn): seekAgain(nodes[number], turn: turn)
        case .mounted(let number): if nodes[number].isUp { beginReading(nodes[number]) }
        case .silent(let number, let id): noteUnanswered(id, at: nodes[number])
        case .exchange(let number, let question): if nodes[number].isUp { _ = call(nodes[number], question) }
        case .announce(let number): tell(nodes[number])
        case .shaken(let from, let to, let connection, let message):
            guard nodes[to].isUp else { return }
            if connections.noteReady(connection) { return admit(message, connection, from: from, at: nodes[to]) }
            guard let id = message.id else { return }
            nodes[to].connectionOf[.init(to: from, id: id)] = nil
            send(.refused(id: id), from: to, to: from)
        case .unused(let connection, let uses): connections.closeUnused(connection, since: uses)
        case .stall(let number, let range, let progress): noteStall(nodes[number], range, progress)
        case .uploadEnd(let number, let upload, let progress):
            let node = nodes[number]
            if let current = node.uploads[upload], current.progress == progress, current.onTheWay == 0 {
                // The busy answer tells the asker that this node is alive and still fetching the chunk.
                finish(upload, at: node, .busy(retryAfter: .milliseconds(20), suppliers: []))
            }
        case .settled(let number): seek(nodes[number], turn: 0)
        case .search(let number, let object): continueSearch(object, at: nodes[number])
        case .dequeued(let number, let id): beginAnswer(to: number, id)
        case .paced(let number, let id, let chunk): sendFromRegistry(chunk, to: number, id)
        case .crash(let number): crash(nodes[number])
        case .probe(let number): beginProbes(at: nodes[number])
        case .probed(let number, let peer, let result): noteProbe(of: peer, result, at: nodes[number])
        case .forgetConnections: forgetConnections()
        }
    }

    private mutating func take(_ message: DistributionMessage, from: Int, at number: Int) {
        let node = nodes[number]
        guard node.isUp, !isLost(message, from: from, at: node) else { return }
        switch message {
        case .ask(let request): arrive(message, request.id, .chunks, from: from, at: node)
        case .mount(let id, _), .introduction(let id): arrive(message, id, .messages, from: from, at: node)
        case .refused(let id):
            if node.calls[id] != nil { noteUnanswered(id, at: node) } else { noteRefused(id, at: node) }
        case .chunk(let id, let chunk, let content): receive(id, chunk, content, from: from, at: node)
        case .end(let id, let end): noteEnd(id, end, at: node)
        case .cancel(let id):
            let key = DistributionNode.UploadKey(to: from, id: id)
            // libcurl closes a connection when it does not want the rest of the answer.
            if let connection = node.connectionOf.removeValue(forKey: key) {
                connections.close(connection)
            }
            if let upload = node.uploadOf[key] { finish(upload, at: node, nil) }
        case .mounted(let id, let named): noteMounted(id, named, at: node)
        case .residency(let window): node.index.learn(nodes[from].name, wireID, window, now: simulation.now)
        case .complaint: break
        }
    }

    // MARK: - Connections

    /// Handles a request that has reached a node. The request uses an existing connection, or a new one after a
    /// handshake if the server accepts it.
    private mutating func arrive(
        _ message: DistributionMessage, _ id: UInt64, _ kind: SimulatedConnections.Kind, from: Int,
        at node: DistributionNode
    ) {
        switch connections.open(from: from, to: node.number, kind, now: simulation.now) {
        case .kept(let connection): admit(message, connection, from: from, at: node)
        case .new(let connection, let ready):
            if kind == .chunks { node.connectionOf[.init(to: from, id: id)] = connection }
            schedule(.shaken(from: from, to: node.number, connection: connection, message), at: ready)
        case .refused: send(.refused(id: id), from: node.number, to: from)
        }
    }

    private mutating func admit(
        _ message: DistributionMessage, _ connection: UInt64, from: Int, at node: DistributionNode
    ) {
        let isTaken = connections.begin(connection, now: simulation.now)
        switch message {
        case .ask(let request):
            node.connectionOf[.init(to: from, id: request.id)] = connection
            guard isTaken else {
                noteAnswered(request.id, to: from, at: node)
                // `PeerExchangeServer` also answers like this.
                let busy = DistributionMessage.End.busy(retryAfter: .seconds(1), suppliers: [])
                return send(.end(id: request.id, busy), from: node.number, to: from)
            }
            node.lie == nil ? serve(request, to: from, at: node) : lie(request, to: from, at: node)
        case .mount(let id, let call):
            if isTaken {
                let bytes = answerMount(id, call, from: from, at: node)
                connections.charge(connection, bytes: message.byteCount + bytes)
            } else {
                send(.refused(id: id), from: node.number, to: from)
            }
            release(connection)
        case .introduction:
            if isTaken { answerIntroduction(from: from, at: node) }
            release(connection)
        default: break
        }
    }

    private mutating func release(_ connection: UInt64) {
        let uses = connections.release(connection)
        schedule(.unused(connection: connection, since: uses), at: simulation.now + PeerExchangeServer.idleAfterMount)
    }

    /// Notes that the answer to a request for chunks is over. Its connection may carry the next request.
    mutating func noteAnswered(_ id: UInt64, to asker: Int, at node: DistributionNode) {
        guard let connection = node.connectionOf.removeValue(forKey: .init(to: asker, id: id)) else { return }
        connections.release(connection)
    }
}
