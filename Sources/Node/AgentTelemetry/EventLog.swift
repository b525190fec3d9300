import ControlAPI
import LinuxSystem
import Synchronization

/// The last notable events, for `chunkctl events`. Thread-safe, never blocks for long.
package final class EventLog: Sendable {
    private struct State {
        var events: [NodeEvent] = []
        /// The time at which each of `events` was first noted.
        var times: [Monotonic] = []
        var last: UInt64 = 0
    }

    /// Limit of events that are kept: 1,024 × at most about 500 bytes.
    static let capacity = 1024
    /// Limit of characters in a subject, and in a detail.
    static let maxText = 200
    /// Time within which a repeated event counts as the same one, so that one failing source does not drive out the
    /// rest.
    package static let sameForMilliseconds = 10_000
    /// Number of newest events that are compared for that.
    private static let lookBack = 16

    private let state = Mutex(State())

    /// Notes an event. Of repeated events with the same kind and subject, the last detail is kept. An event is not merged
    /// into one that another has superseded, so the newest event always shows the present state.
    package func note(_ kind: NodeEvent.Kind, _ subject: String, _ detail: String = "", count: UInt64 = 1) {
        let (subject, detail) = (String(subject.prefix(Self.maxText)), String(detail.prefix(Self.maxText)))
        let (now, unix) = (Monotonic.now, WallClock.seconds)
        state.withLock { state in
            let recent = state.events.indices.suffix(Self.lookBack).last {
                let earlier: NodeEvent = state.events[$0]
                return earlier.kind == kind ? earlier.subject == subject : earlier.changesState(of: kind, subject)
            }
            if let recent, state.events[recent].kind == kind,
                now.milliseconds(since: state.times[recent]) < Self.sameForMilliseconds
            {
                state.events[recent].count += count
                state.events[recent].detail = detail
                return
            }
            if state.events.count == Self.capacity {
                state.events.removeFirst()
                state.times.removeFirst()
            }
            state.last += 1
            state.times.append(now)
            state.events.append(
                NodeEvent(
                    number: state.last, unixSeconds: unix, kind: kind, subject: subject, detail: detail, count: count))
        }
    }

    /// The events after the one with this number.
    package func events(after: UInt64) -> EventsReply {
        state.withLock { state in
            let after = after > state.last ? 0 : after
            let events = state.events.filter { $0.number > after }
            return EventsReply(
                events: events, last: state.last, missed: events.first.map { $0.number - after - 1 } ?? 0)
        }
    }
}

extension NodeEvent {
    /// Kinds that report states of the same thing. They name it in different ways, such as by reference and by digest.
    private static let states: [Set<Kind>] = [
        [.mounted, .mountFailed, .unmounted, .imageRemoved], [.certificateLoaded, .certificateRejected],
        [.gateConnected, .gateLost],
    ]
    private static let peerStates: Set<Kind> = [
        .peerJoined, .peerSuspected, .peerDied, .peerLeft, .peerRefused, .peerQuarantined,
    ]

    /// Whether this event may concern the same state as one of another kind.
    fileprivate func changesState(of other: Kind, _ otherSubject: String) -> Bool {
        if Self.peerStates.isSuperset(of: [kind, other]) { return subject == otherSubject }
        return Self.states.contains { $0.isSuperset(of: [kind, other]) }
    }
}
