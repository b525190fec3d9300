import NIOCore
import Synchronization

/// The open connections of a server: bounded, and closed when it stops. Thread-safe.
package final class ServerConnections: Sendable {
    /// The reason why a connection was closed early. The raw value is a metric label.
    package enum Loss: String, Sendable, CaseIterable {
        /// The connection was closed to make room for a newcomer.
        case displaced
        /// There was no slot for the connection.
        case refused
    }

    private struct State {
        var slots: ConnectionSlots<ObjectIdentifier>
        var channels: [ObjectIdentifier: any Channel] = [:]
    }

    private let state: Mutex<State>
    private let onLoss: @Sendable (Loss) -> Void

    /// `onLoss` is called on event loops and must not block. `ConnectionSlots` describes `isPerAddress`.
    package init(limit: Int, isPerAddress: Bool = false, onLoss: @escaping @Sendable (Loss) -> Void = { _ in }) {
        state = Mutex(State(slots: ConnectionSlots(limit: limit, isPerAddress: isPerAddress)))
        self.onLoss = onLoss
    }

    package var count: Int { state.withLock { $0.slots.count } }

    /// Gives a connection a slot; false when there is none. The connection keeps it until the channel closes or a
    /// newcomer gets it. A client that has disconnected already gets no slot.
    /// - Parameter requester: counts in place of the client's address.
    package func admit(_ channel: any Channel, for requester: String? = nil) -> Bool {
        guard channel.remoteAddress != nil || channel.localAddress?.port == nil else { return false }
        let id = ObjectIdentifier(channel)
        let address = requester ?? channel.remoteAddress?.ipAddress ?? ""
        let (isAdmitted, loser) = state.withLock { state -> (Bool, (any Channel)?) in
            switch state.slots.enter(id, from: address) {
            case .full: return (false, nil)
            case .free:
                state.channels[id] = channel
                return (true, nil)
            case .insteadOf(let other):
                defer { state.channels[id] = channel }
                return (true, state.channels.removeValue(forKey: other))
            }
        }
        guard isAdmitted else {
            onLoss(.refused)
            return false
        }
        channel.closeFuture.whenComplete { _ in self.forget(id) }
        if let loser {
            onLoss(.displaced)
            loser.close(promise: nil)
        }
        return true
    }

    /// Notes whether the connection waits for its client, so that it may lose its slot.
    package func note(_ channel: any Channel, isWaiting: Bool) {
        state.withLock { $0.slots.note(ObjectIdentifier(channel), isWaiting: isWaiting) }
    }

    /// Closes up to `count` connections that wait for their clients; returns how many.
    package func shed(_ count: Int) -> Int {
        let losers = state.withLock { state in
            state.slots.shed(count).compactMap { state.channels.removeValue(forKey: $0) }
        }
        for channel in losers {
            onLoss(.displaced)
            channel.close(promise: nil)
        }
        return losers.count
    }

    /// Moves a connection that is being answered to `other`, freeing its slot here. False if `other` is full.
    package func transfer(_ channel: any Channel, to other: ServerConnections, for requester: String? = nil) -> Bool {
        guard other.admit(channel, for: requester) else { return false }
        other.note(channel, isWaiting: false)
        forget(ObjectIdentifier(channel))
        return true
    }

    private func forget(_ id: ObjectIdentifier) {
        state.withLock { state in
            state.slots.leave(id)
            state.channels[id] = nil
        }
    }

    package func closeAll() async {
        for channel in state.withLock({ Array($0.channels.values) }) {
            // It may be closed already.
            try? await channel.close()
        }
    }
}
