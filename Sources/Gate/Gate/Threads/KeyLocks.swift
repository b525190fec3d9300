import LinuxSystem

/// One lock for each key.
final class KeyLocks<Key: Hashable & Sendable>: Sendable {
    private let held: Monitor<Set<Key>> = Monitor([])

    /// Takes all keys in one step, so a caller that waits holds none.
    func withLocks<Failure: Error>(_ keys: Set<Key>, _ body: () throws(Failure) -> Void) throws(Failure) {
        _ = held.wait { held -> Bool? in
            guard held.isDisjoint(with: keys) else { return nil }
            held.formUnion(keys)
            return true
        }
        defer { held.update { $0.subtract(keys) } }
        try body()
    }
}
