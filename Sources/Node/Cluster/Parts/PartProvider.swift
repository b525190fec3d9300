import ChunkCore
import LinuxSystem
import PeerNetwork

/// Serves the parts of one set to peers. `PartTable` has checked the peer's access and the part's number.
/// Thread-safe; must not block.
package protocol PartProvider: Sendable {
    var parts: PartSet { get }
    /// The table keeps one provider per owner and wire ID.
    var owner: AnyObject { get }
    /// It is read under the table's lock, so it must not call the table.
    var residency: PartResidency { get }
    /// - Parameters:
    ///   - mayFetch: the rendezvous names this node, so it should fetch a missing part if it can.
    ///   - wait: limit of the wait for a part that is being fetched.
    func read(_ number: Int, mayFetch: Bool, wait: Duration) async -> PartAnswer
    /// Whether the owner is getting a part for which `read` does not wait. The table waits then, and the owner calls
    /// `PartTable.wake` when it has the part or gives up.
    func expects(_ number: Int) -> Bool
    /// Verifies or withdraws a part that a peer found corrupt.
    func handleComplaint(about number: Int, from peer: NodeName) async
}

extension PartProvider {
    package func expects(_ number: Int) -> Bool { false }
}

extension PartProvider where Self: AnyObject {
    package var owner: AnyObject { self }
}

/// What a provider has. A value.
package struct PartResidency: Sendable, Equatable {
    /// From the least useful for peers to the most.
    package enum State: Comparable, Sendable {
        /// The table drops the provider.
        case gone
        /// A download that fetches only the parts that peers request.
        case queued
        /// Parts may still arrive.
        case active
        /// A complete download that serves until there is a stored copy.
        case released
        case verified
        /// A stored copy with gaps. It is not announced: this node would be chosen to fetch parts, and cannot.
        case lazy
        case stored

        var isStoredCopy: Bool { self >= .lazy }
    }

    let state: State
    /// Bit n % 8 of byte n / 8: part n is here. Only `queued` and `active` need it.
    private(set) var bits: [UInt8]

    /// No part is noted yet.
    package init(_ state: State, count: Int = 0) {
        self.state = state
        bits = Array(repeating: 0, count: (count + 7) / 8)
    }

    package mutating func note(_ number: Int, isHere: Bool) {
        let bit = UInt8(1) << UInt8(number % 8)
        if isHere { bits[number / 8] |= bit } else { bits[number / 8] &= ~bit }
    }
}

/// A provider's answer to a peer's request for a part.
package enum PartAnswer: Sendable {
    /// The part is here, from `offset` on in the file. `ended` is called when it was sent, or was not.
    case here(File, from: UInt64 = 0, ended: @Sendable (_ isSent: Bool) -> Void)
    /// This node is fetching it.
    case coming
    case absent
}
