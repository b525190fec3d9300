import ChunkCore
import HTTPTransfer
import Synchronization

/// HTTP/1.1 calls to peers over mutual TLS 1.3, each to a node by its name. Safe from any thread.
///
/// Connections are kept under the name, never under the address. When the identity changes, idle connections are
/// closed, and calls to nodes on the new deny list are cancelled. Other calls run to their end.
package final class PeerHTTP: Sendable {
    /// A request to a peer.
    package struct Call: Sendable {
        package var method: TransferRequest.Method
        /// Path and query, from `/` on.
        package var target: String
        package var headers: [(name: String, value: String)] = []
        package var body: [UInt8]?
        package var priority = TransferPriority.onDemand
        package var timeouts = PeerHTTP.timeouts()
        package var bufferSize = TransferRequest.BufferSize.document
        package var usesNewConnection: Bool = false
        package var usesSmallPackets: Bool = false

        package init(_ method: TransferRequest.Method, _ target: String) {
            self.method = method
            self.target = target
        }
    }

    /// A prepared call: the connections that it will use, and the means to cancel or resume it.
    package struct Handle: Sendable {
        package let control: TransferControl
        fileprivate let client: TransferClient
        fileprivate let identity: PeerIdentity
    }

    private struct State {
        var client: TransferClient?
        var generation: UInt64 = 0
        /// Running calls.
        var running: [UInt64: (name: NodeName, control: TransferControl)] = [:]
        var nextID: UInt64 = 0
        /// For peers that were silent: the number under which their newer connections are kept, and since when.
        var pools: [NodeName: (number: UInt64, since: ContinuousClock.Instant)] = [:]
    }

    /// A call that is cancelled after this time without a response has probably lost to the registry.
    private static let silence: Duration = .milliseconds(250)
    /// A server counts abandoned connections toward this node's limit until its idle timeout.
    private static let minPoolLife: Duration = .seconds(150)
    private static let maxPools: Int = 4096

    private let store: IdentityStore
    private let limits: TransferLimits
    private let observer: PeerTransportObserver
    private let onTimeout: @Sendable (NodeName) -> Void
    private let slowdown: @Sendable (NodeName) -> Int
    private let state = Mutex(State())

    /// `limits` bounds concurrent calls per peer and priority, and idle connections in total. `onTimeout` is called when
    /// a peer has let a call wait in vain for a second or more. `slowdown` is the present factor for a peer's time limits,
    /// apart from the total. Neither may block.
    package init(
        store: IdentityStore, limits: TransferLimits = TransferLimits(),
        observer: @escaping PeerTransportObserver = { _ in },
        onTimeout: @escaping @Sendable (NodeName) -> Void = { _ in },
        slowdown: @escaping @Sendable (NodeName) -> Int = { _ in 1 }
    ) {
        self.slowdown = slowdown
        self.onTimeout = onTimeout
        self.store = store
        self.limits = limits
        self.observer = observer
        store.onChange { [weak self] identity in self?.identityChanged(identity) }
    }

    /// Time limits for calls to a peer. A dead peer is given up after a second.
    package static func timeouts(
        connect: Duration = .seconds(1), firstByte: Duration = .seconds(3), total: Duration? = nil
    ) -> TransferTimeouts {
        TransferTimeouts(
            queue: .seconds(5), connect: connect, firstByte: firstByte, progressWindow: .seconds(5),
            progressBytes: 65_536, total: total)
    }

    /// Prepares a call. Pass the handle to `perform` once.
    package func begin() throws(PeerError) -> Handle {
        let identity: PeerIdentity
        do throws(IdentityError) { identity = try store.require() } catch {
            throw PeerError(.noIdentity, error.message)
        }
        let client = state.withLock { state in
            if let client = state.client, state.generation == identity.generation { return client }
            // The old client ends with the last call that uses it.
            let client = TransferClient(limits: limits)
            state.client = client
            state.generation = identity.generation
            return client
        }
        return Handle(control: client.makeControl(), client: client, identity: identity)
    }

    /// Performs a call. Cancelling the task ends it with `cancelled`.
    package func perform(
        _ call: Call, to peer: PeerEndpoint, _ handle: Handle, sink: TransferSink
    ) async throws(PeerError) -> TransferResult {
        let tls = PeerTLS(expected: peer.name, identity: handle.identity)
        let (pool, start): (UInt64?, ContinuousClock.Instant) = (state.withLock { $0.pools[peer.name]?.number }, .now)
        let factor: Int = slowdown(peer.name)
        var timeouts: TransferTimeouts = call.timeouts
        timeouts.connect *= factor
        timeouts.firstByte *= factor
        timeouts.progressWindow *= factor
        var request = TransferRequest(
            call.method, url: "https://\(Self.host(of: peer.name, pool: pool))\(call.target)", headers: call.headers,
            body: call.body.map { .bytes($0) } ?? .none, priority: call.priority,
            connectTo: peer.address.text, tls: tls, timeouts: timeouts)
        (request.bufferSize, request.usesSmallPackets) = (call.bufferSize, call.usesSmallPackets)
        (request.usesNewConnection, request.replacesDeadConnection) = (call.usesNewConnection, true)
        let id = state.withLock { state in
            state.nextID += 1
            state.running[state.nextID] = (peer.name, handle.control)
            return state.nextID
        }
        defer { state.withLock { _ = $0.running.removeValue(forKey: id) } }
        // The present deny list decides. The call is already in `running`, so a newer list cancels it.
        do throws(IdentityError) { try (store.current ?? handle.identity).verifier.checkDenied(peer.name) } catch {
            throw PeerError(.denied, error.message, refusal: .denied)
        }
        do throws(TransferError) {
            let result = try await handle.client.perform(request, control: handle.control, sink: sink)
            if result.hasReplacedConnection { abandonConnections(to: peer.name, at: id) }
            return result
        } catch {
            let isTimeout: Bool = [.firstByteTimeout, .progressTimeout, .totalTimeout].contains(error.code)
            let isSilent: Bool =
                isTimeout
                || error.code == .cancelled && error.bytesDelivered == 0 && .now - start >= Self.silence * factor
            // A peer that has meanwhile asked for more time is reachable. A probe or new connections would add to its work.
            if slowdown(peer.name) <= factor {
                if isTimeout || error.code == .connectTimeout, .now - start >= .seconds(1) { onTimeout(peer.name) }
                if isSilent { abandonConnections(to: peer.name, at: id) }
            }
            let failure = tls.failure
            if let failure {
                observer(
                    .refused(
                        failure.reason, peer: failure.reason == .wrongName ? nil : peer.name,
                        address: peer.address.text, detail: failure.message))
            }
            throw PeerError(error, tls)
        }
    }

    /// Performs a call to the node that answers at an address, on a connection of its own. Returns that node's name.
    package func perform(
        _ call: Call, at address: PeerAddress, _ handle: Handle, sink: TransferSink
    ) async throws(PeerError) -> (NodeName, TransferResult) {
        let tls = PeerTLS(expected: nil, identity: handle.identity)
        let number = state.withLock { state in
            state.nextID += 1
            return state.nextID
        }
        // The host name is unique, so the call gets a new connection, which no other call uses. Behind a load
        // balancer each call may therefore reach another node. The connection is closed afterwards, so that it does not
        // displace a useful idle one.
        let request = TransferRequest(
            call.method, url: "https://\(number).seed\(call.target)", headers: call.headers + [("Connection", "close")],
            body: call.body.map { .bytes($0) } ?? .none, priority: call.priority, connectTo: address.text, tls: tls,
            timeouts: call.timeouts)
        let result: TransferResult
        do throws(TransferError) {
            result = try await handle.client.perform(request, control: handle.control, sink: sink)
        } catch {
            let message: String = error.message.replacing("\(number).seed", with: address.text)
            throw PeerError(TransferError(error.code, message, bytesDelivered: error.bytesDelivered), tls)
        }
        guard let name = tls.name else { throw PeerError(.unexpected, "\(address): no certificate was seen") }
        return (name, result)
    }

    /// Ends all calls and threads.
    package func shutDown() async {
        let client = state.withLock { state in
            defer { state.client = nil }
            return state.client
        }
        await client?.shutDown()
    }

    /// The URL's host: a key for libcurl's connections and sessions, never resolved. The suffix keeps a name that looks
    /// like an IPv4 address (`10.1`, which curl would rewrite) from being taken for one.
    private static func host(of name: NodeName, pool: UInt64?) -> String {
        name.text + (pool.map { ".\($0).pool" } ?? ".node")
    }

    /// Stops using a peer's idle connections, since a firewall that has forgotten one has forgotten all. libcurl cannot
    /// close those of one host, so they are left to expire.
    private func abandonConnections(to peer: NodeName, at call: UInt64) {
        state.withLock { state in
            if let pool = state.pools[peer], .now - pool.since < Self.minPoolLife { return }
            if state.pools.count >= Self.maxPools { state.pools = [:] }
            state.pools[peer] = (call, .now)
        }
    }

    private func identityChanged(_ identity: PeerIdentity) {
        let (old, denied) = state.withLock { state in
            defer { state.client = nil }
            return (state.client, state.running.values.filter { identity.denied.contains($0.name) })
        }
        for call in denied { call.control.cancel() }
        // The old client is released outside the lock, because its release ends its thread.
        _ = consume old
    }
}
