import ChunkCore
import HTTPServing
import PeerNetwork

/// The connections between simulated nodes. `ConnectionAdmission`, `ConnectionSlots` and `RequestBudget` decide here as
/// they do in a node's server. Connections are kept as a node's client keeps them.
struct SimulatedConnections {
    /// Chunks and messages use separate connections. The messages here are mounts.
    enum Kind {
        case chunks, messages

        var call: PeerCall.Kind { self == .chunks ? .chunks : .mount }
    }

    enum Opened: Equatable {
        /// An existing connection.
        case kept(UInt64)
        /// A new connection. Its handshake ends at `ready`.
        case new(UInt64, ready: Duration)
        /// The server closed the connection before the handshake.
        case refused
    }

    private struct Connection {
        let from: Int
        let to: Int
        let kind: Kind
        var isShaking = true
        /// Whether the budget counts a request over this connection. (A real node counts a request only until the
        /// answer begins; it sends 32 answers at once.)
        var isCounted = false
        /// Number of requests so far.
        var uses = 0
    }

    private struct Server {
        var admission: ConnectionAdmission
        var slots: ConnectionSlots<UInt64>
        var budget = RequestBudget(RequestBudget.Limits())
        /// The time when the event loop has finished the handshakes that it has begun.
        var free = Duration.zero
    }

    private struct Client {
        /// Connections that wait for a request, the least recently used first.
        var idle: [Kind: [UInt64]] = [:]
        /// Number of all connections, including those in use.
        var count = 0
    }

    /// Processor time that a mutual handshake with P-256 takes at the server.
    private static let handshake = Duration.microseconds(770)

    private let limits = PeerClient.Limits()
    private let names: [NodeName]
    private var servers: [Server]
    private var clients: [Client]
    private var connections: [UInt64: Connection] = [:]
    private var next: UInt64 = 1

    private(set) var handshakes = 0
    private(set) var refused = 0
    /// Largest number of connections that one node had open, incoming and outgoing.
    private(set) var most = 0

    /// `descriptors`: the number of descriptors that each node may have open.
    init(_ names: [NodeName], descriptors: Int) {
        self.names = names
        let limits = PeerServerLimits(descriptors: descriptors)
        let server = Server(admission: ConnectionAdmission(limits), slots: ConnectionSlots(limit: limits.connections))
        servers = [Server](repeating: server, count: names.count)
        clients = [Client](repeating: Client(), count: names.count)
    }

    /// Returns a connection for a request that reaches its server now. All nodes are members, and each has its own
    /// address.
    mutating func open(from: Int, to: Int, _ kind: Kind, now: Duration) -> Opened {
        let kept = clients[from].idle[kind] ?? []
        if let at = kept.lastIndex(where: { connections[$0]?.to == to }) {
            clients[from].idle[kind]?.remove(at: at)
            return .kept(kept[at])
        }
        let address = names[from].text
        guard servers[to].admission.beginHandshake(address, isMember: true, now: now) == nil else {
            refused += 1
            return .refused
        }
        let id = next
        next += 1
        switch servers[to].slots.enter(id, from: address) {
        case .free: break
        case .insteadOf(let other): close(other)
        case .full:
            servers[to].admission.endHandshake(address)
            refused += 1
            return .refused
        }
        connections[id] = Connection(from: from, to: to, kind: kind)
        clients[from].count += 1
        handshakes += 1
        most = max(most, count(of: to), count(of: from))
        servers[to].free = max(now, servers[to].free) + Self.handshake
        return .new(id, ready: servers[to].free)
    }

    private func count(of node: Int) -> Int { servers[node].slots.count + clients[node].count }

    /// Notes that the handshake of a new connection is over. Returns false when the connection is closed, because a
    /// newcomer got its place or its node has too many connections.
    mutating func noteReady(_ id: UInt64) -> Bool {
        guard let connection = connections[id] else { return false }
        let name = names[connection.from]
        guard servers[connection.to].admission.enter(name) else {
            close(id)
            return false
        }
        connections[id]?.isShaking = false
        servers[connection.to].admission.endHandshake(name.text)
        return true
    }

    /// Notes that a whole request has come. Returns false when the request must be refused, because its node, or all
    /// nodes together, have too many.
    mutating func begin(_ id: UInt64, now: Duration) -> Bool {
        guard let connection = connections[id] else { return false }
        connections[id]?.uses += 1
        servers[connection.to].slots.note(id, isWaiting: false)
        let verdict = servers[connection.to].budget.begin(names[connection.from], connection.kind.call, now: now)
        connections[id]?.isCounted = verdict == .go
        return verdict == .go
    }

    /// Charges the node of a connection for the bytes that are not chunks.
    mutating func charge(_ id: UInt64, bytes: Int) {
        if let connection = connections[id] { servers[connection.to].budget.charge(names[connection.from], bytes) }
    }

    /// Notes that the answer is over. The client keeps the connection. When it has too many, it closes the least
    /// recently used one. Returns the number of requests so far, for `closeUnused`.
    @discardableResult
    mutating func release(_ id: UInt64) -> Int {
        guard let connection = connections[id] else { return 0 }
        endCount(id, connection)
        servers[connection.to].slots.note(id, isWaiting: true)
        clients[connection.from].idle[connection.kind, default: []].append(id)
        let limit: Int = connection.kind == .chunks ? limits.idleConnections : limits.idleGossipConnections
        if let idle = clients[connection.from].idle[connection.kind], idle.count > limit { close(idle[0]) }
        return connection.uses
    }

    private mutating func endCount(_ id: UInt64, _ connection: Connection) {
        guard connection.isCounted else { return }
        connections[id]?.isCounted = false
        servers[connection.to].budget.end(names[connection.from], connection.kind.call)
    }

    /// Closes a connection at the server if no request has come since it had `uses` requests.
    mutating func closeUnused(_ id: UInt64, since uses: Int) { if connections[id]?.uses == uses { close(id) } }

    /// Ends a connection, because a request over it was cancelled or another connection needs its place.
    mutating func close(_ id: UInt64) {
        guard let connection = connections[id] else { return }
        endCount(id, connection)
        connections[id] = nil
        let name = names[connection.from]
        servers[connection.to].slots.leave(id)
        if connection.isShaking {
            servers[connection.to].admission.endHandshake(name.text)
        } else {
            servers[connection.to].admission.leave(name)
        }
        clients[connection.from].count -= 1
        clients[connection.from].idle[connection.kind]?.removeAll { $0 == id }
    }
}
