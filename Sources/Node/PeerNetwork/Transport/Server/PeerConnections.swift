import ChunkCore
import HTTPServing
import NIOCore
import Synchronization

/// The open connections of a peer server. It decides which are let in and which are closed. Thread-safe.
final class PeerConnections: Sendable {
    /// One connection with a proven name.
    struct Member: Sendable {
        let channel: any Channel
        let peer: VerifiedPeer
        /// The certificates that the node sent, for a check against another bundle. Only the leaf when the session was
        /// resumed.
        let chain: [[UInt8]]
        let address: String
        /// The verifier that accepted it.
        let verifier: PeerVerifier
        /// Closes the connection after the current answer, on its event loop.
        let drain: @Sendable () -> Void
    }

    private struct State {
        var admission: ConnectionAdmission
        var members: [ObjectIdentifier: Member] = [:]
        /// Connections that are not closed yet.
        var open = 0
        /// The addresses of known members.
        var addresses: Set<String> = []
        var isDraining = false
        var drained: CheckedContinuation<Void, Never>?
    }

    let store: IdentityStore
    private let observer: PeerTransportObserver
    private let state: Mutex<State>
    private let start = ContinuousClock.now
    private let slots: ServerConnections

    init(limits: PeerServerLimits, store: IdentityStore, observer: @escaping PeerTransportObserver) {
        self.store = store
        self.observer = observer
        state = Mutex(State(admission: ConnectionAdmission(limits)))
        slots = ServerConnections(limit: limits.connections) { loss in
            if loss == .displaced { observer(.displaced) }
        }
    }

    var load: (connections: Int, names: Int) {
        state.withLock { ($0.open, Set($0.members.values.map(\.peer.name)).count) }
    }

    /// Gives handshakes from these addresses a share of their own from now on.
    func setMembers(_ addresses: Set<String>) { state.withLock { $0.addresses = addresses } }

    /// Notes whether the connection waits for its client, so that it may be closed for a newcomer.
    func note(_ channel: any Channel, isWaiting: Bool) { slots.note(channel, isWaiting: isWaiting) }

    /// Closes up to `count` connections that wait for their clients; returns how many.
    func shed(_ count: Int) -> Int { slots.shed(count) }

    /// Accepts a connection for its handshake, or throws the reason why not.
    func accept(_ channel: any Channel, _ address: String) throws(IdentityError) -> PeerIdentity {
        let identity: PeerIdentity
        do throws(IdentityError) { identity = try store.require() } catch {
            refuse(error, address)
            throw error
        }
        let now = ContinuousClock.now - start
        var reason = state.withLock { state in
            state.isDraining
                ? .draining
                : state.admission.beginHandshake(address, isMember: state.addresses.contains(address), now: now)
        }
        if reason == nil, !slots.admit(channel) {
            endHandshake(address)
            reason = .tooManyConnections
        }
        if let reason {
            refuse(reason, peer: nil, address, "not admitted")
            throw IdentityError(reason, "\(address) is not admitted")
        }
        state.withLock { $0.open += 1 }
        channel.closeFuture.whenComplete { _ in self.closed() }
        return identity
    }

    func endHandshake(_ address: String) { state.withLock { $0.admission.endHandshake(address) } }

    /// Counts a connection under its proven name. The identity in use now decides; it may be newer than the one of the
    /// handshake.
    func enter(_ member: Member) throws(IdentityError) {
        let identity = try store.require()
        if identity.verifier !== member.verifier { _ = try identity.verifier.verify(chain: member.chain) }
        let id = ObjectIdentifier(member.channel)
        let refusal = state.withLock { state -> PeerRefusalReason? in
            guard !state.isDraining else { return .draining }
            guard state.admission.enter(member.peer.name) else { return .tooManyForName }
            state.members[id] = member
            return nil
        }
        if let refusal { throw IdentityError(refusal, "a further connection of \(member.peer.name)") }
        observer(.connected(member.peer.name))
        member.channel.closeFuture.whenComplete { _ in self.leave(id) }
    }

    private func leave(_ id: ObjectIdentifier) {
        let name = state.withLock { state in
            let name = state.members.removeValue(forKey: id)?.peer.name
            if let name { state.admission.leave(name) }
            return name
        }
        if let name { observer(.disconnected(name)) }
    }

    private func closed() {
        let waiting = state.withLock { state in
            state.open -= 1
            guard state.open == 0 else { return nil as CheckedContinuation<Void, Never>? }
            defer { state.drained = nil }
            return state.drained
        }
        waiting?.resume()
    }

    // MARK: Refusals

    func refuse(_ reason: PeerRefusalReason, peer: NodeName?, _ address: String, _ detail: String) {
        observer(.refused(reason, peer: peer, address: address, detail: printable(detail, limit: 256)))
    }

    func refuse(_ error: IdentityError, _ address: String) {
        refuse(error.reason, peer: nil, address, error.message)
    }

    /// Closes connections that the identity would refuse now. Nil checks against the identity in use, since
    /// certificates may have expired.
    func recheck(_ identity: PeerIdentity?) {
        guard let verifier = (identity ?? store.current)?.verifier else { return }
        for member in state.withLock({ Array($0.members.values) }) {
            do throws(IdentityError) {
                if verifier === member.verifier {
                    _ = try verifier.check(member.peer)
                } else {
                    _ = try verifier.verify(chain: member.chain)
                }
            } catch {
                refuse(error.reason, peer: member.peer.name, member.address, error.message)
                member.channel.close(promise: nil)
            }
        }
    }

    // MARK: The end

    func drain(grace: Duration) async {
        let members = state.withLock { state in
            state.isDraining = true
            return Array(state.members.values)
        }
        for member in members { member.drain() }
        let overtime = Task {
            guard (try? await Task.sleep(for: grace)) != nil else { return }
            for member in self.state.withLock({ Array($0.members.values) }) { member.channel.close(promise: nil) }
        }
        await withCheckedContinuation { continuation in
            let isEmpty = state.withLock { state in
                if state.open > 0 { state.drained = continuation }
                return state.open == 0
            }
            if isEmpty { continuation.resume() }
        }
        overtime.cancel()
    }
}
