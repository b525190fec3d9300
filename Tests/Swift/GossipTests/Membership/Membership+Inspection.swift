@testable import Gossip

extension Membership {
    /// Lifeguard's local health multiplier: 0 is healthy, and `maxLocalHealth` is the least healthy.
    var localHealthScore: Int { localHealth }

    /// Number of changes that wait to be gossiped.
    var queuedNews: Int { queue.count }
}
