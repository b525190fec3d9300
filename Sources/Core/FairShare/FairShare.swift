/// The rule by which repositories share a bounded pool: docs/internals/scheduler.md, "Fairness".
package enum FairShare {
    /// Whether a requester gets another slot: only while it holds fewer than are free. So it takes at most half of a
    /// pool, and the last slot goes to a requester that has none.
    /// - Parameter originHasSlot: the last slot is also kept from the other repositories of a registry that has one,
    ///   since they may all hang together.
    package static func admits(holding held: Int, free: Int, originHasSlot: Bool = false) -> Bool {
        max(held, originHasSlot ? 1 : 0) < free
    }

    /// The position of the waiter that gets the next of `slots`: the first of those whose repository holds the fewest.
    /// Nil if none is admitted. Each name is a repository's, with its registry.
    package static func next(of waiting: [String], running: [String], slots: Int) -> Int? {
        func registry(_ repository: String) -> Substring { repository.prefix { $0 != "/" } }
        let served = Set(running.map(registry))
        let admitted: [(position: Int, held: Int)] = waiting.enumerated().compactMap { position, repository in
            let held: Int = running.count { $0 == repository }
            let isServed: Bool = served.contains(registry(repository))
            return admits(holding: held, free: slots - running.count, originHasSlot: isServed) ? (position, held) : nil
        }
        return admitted.min { $0.held < $1.held }?.position
    }
}
