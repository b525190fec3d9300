import Glibc
import LinuxSystem
import ReadInterception

/// Denies readers that wait while no worker answers them (invariant I4). The supervisor uses it.
///
/// The only answer is "deny", so an event that is mistaken for another costs a read and never a wrong byte. It runs
/// only while no worker can read or answer events: docs/internals/formats/gate-protocol.md, "Denial".
struct SupervisorDenial {
    /// Milliseconds without a ready worker after which reads are denied.
    private let after: Int
    /// The time since which no worker is ready; nil while one is.
    private var since: Monotonic? = .now
    /// A worker may have read events and not answered them.
    private var hasLeftovers = true
    private let denial = Denial()

    /// Milliseconds between two rounds of denials.
    private static let pause = 250
    private static let slotSize = 64

    init(afterMilliseconds: Int) { after = afterMilliseconds }

    mutating func workerIsReady() { since = nil }

    /// Notes the end of a worker. `wasReady`: the time begins anew. `hadGroups`: it may have read events.
    mutating func workerEnded(wasReady: Bool, hadGroups: Bool) {
        if wasReady { since = .now }
        hasLeftovers = hasLeftovers || hadGroups
    }

    /// Milliseconds until it has something to do; nil while a worker is ready.
    var milliseconds: Int? {
        since.map { max(Self.pause, after - Monotonic.now.milliseconds(since: $0)) }
    }

    private var isDue: Bool { since.map { Monotonic.now.milliseconds(since: $0) >= after } ?? false }

    /// Denies all waiting reads, if it is time; returns how many.
    mutating func run(_ kept: KeptFiles) -> Int {
        guard isDue else { return 0 }
        let groups = kept.groups
        var denied = 0
        let channels = kept.requestChannels
        if hasLeftovers, let journal = kept[KeptName.journal],
            let size = tolerating("keeper: cannot read the journal", { try journal.size() })
        {
            // Every event that was read has a number below the journal's end, recorded or not (docs/internals/kernel.md, law 4).
            for group in groups {
                for number in 0..<Int32(size / UInt64(Self.slotSize)) where denial.deny(number, in: group) {
                    denied += 1
                }
            }
            if !channels.isEmpty { denied += RequestDenial.denyTaken(channels, journal: journal) }
            // No event is pending any more. A worker that is starting has reserved the numbers, and finds no reader
            // under them.
            tolerating("keeper: cannot clear the journal") { try journal.clear() }
            hasLeftovers = false
        }
        for group in groups { denied += denial.denyUnread(in: group) }
        for channel in channels { denied += RequestDenial.denyUnread(channel.requests) }
        return denied
    }
}
