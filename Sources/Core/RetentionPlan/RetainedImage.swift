import ChunkCore
import Gossip

/// An image or model, as one holder knows it. It is admitted, placed and evicted as a whole.
package struct RetainedImage: Equatable, Sendable {
    /// What live nodes have of it, besides the holders' shares. The raw value is part of the inventory.
    package enum Supply: UInt8, Comparable, Sendable {
        case absent = 0
        case part = 1
        case whole = 2
        /// All of it is on a node that is expected to stay.
        case stable = 3

        package static func < (a: Supply, b: Supply) -> Bool { a.rawValue < b.rawValue }
    }

    /// The manifest's digest.
    package let id: WireID
    package var repository: UInt64
    /// The only member that has offered it; 0 if several have.
    package var member: UInt64
    /// In Unix seconds.
    package var firstUsed: UInt64
    package var lastUsed: UInt64
    package var layers: [WireID]
    package var supply = Supply.absent
    /// Whether a container or a mount on a live node uses it.
    package var isInUse = false
    /// Whether the holder's gate has it. The gate frees a layer with its last image.
    package var isOpen = true

    package init(
        id: WireID, repository: UInt64, member: UInt64 = 0, firstUsed: UInt64? = nil, lastUsed: UInt64, layers: [WireID]
    ) {
        self.id = id
        self.repository = repository
        self.member = member
        self.firstUsed = firstUsed ?? lastUsed
        self.lastUsed = lastUsed
        self.layers = layers
    }

    /// A hash of a member's name that is the same on all nodes, and never 0.
    package static func member(named name: NodeName) -> UInt64 { Rendezvous.hash(of: name) | 1 }

    /// Adds what another holder knows, except for the layers. The order of calls does not matter.
    mutating func merge(_ other: RetainedImage) {
        repository = max(repository, other.repository)
        if member != other.member { member = 0 }
        firstUsed = min(firstUsed, other.firstUsed)
        lastUsed = max(lastUsed, other.lastUsed)
        supply = max(supply, other.supply)
        isInUse = isInUse || other.isInUse
    }
}
