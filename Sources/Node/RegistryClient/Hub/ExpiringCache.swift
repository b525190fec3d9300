import Synchronization

/// Values in memory, for a limited time and up to a total size. The oldest are dropped first. Thread-safe.
final class ExpiringCache<Value: Sendable>: Sendable {
    private struct Entry {
        let value: Value
        let bytes: Int
        let end: ContinuousClock.Instant
    }

    private struct State {
        var entries: [String: Entry] = [:]
        var bytes: Int = 0
        var isSweeping: Bool = false

        mutating func remove(_ key: String) { bytes -= entries.removeValue(forKey: key)?.bytes ?? 0 }
    }

    private static var maxEntries: Int { 4096 }

    private let maxBytes: Int
    private let lifetime: Duration
    private let state: Mutex<State> = Mutex(State())

    init(maxBytes: Int, lifetime: Duration) { (self.maxBytes, self.lifetime) = (maxBytes, lifetime) }

    subscript(key: String) -> Value? { state.withLock { $0.entries[key]?.value } }

    func store(_ value: Value, bytes: Int, for key: String) {
        guard bytes <= maxBytes else { return }
        let wasSweeping: Bool = state.withLock { state in
            state.remove(key)
            while state.bytes + bytes > maxBytes || state.entries.count >= Self.maxEntries,
                let oldest = state.entries.min(by: { $0.value.end < $1.value.end })
            {
                state.remove(oldest.key)
            }
            state.entries[key] = Entry(value: value, bytes: bytes, end: .now + lifetime)
            state.bytes += bytes
            defer { state.isSweeping = true }
            return state.isSweeping
        }
        if wasSweeping { return }
        Task.detached { [weak self, lifetime] in
            repeat { try await Task.sleep(for: lifetime / 10) } while self?.sweep() == true
        }
    }

    /// Drops expired entries. Returns whether any are left.
    private func sweep() -> Bool {
        state.withLock { state in
            for (key, entry) in state.entries where entry.end <= .now { state.remove(key) }
            state.isSweeping = !state.entries.isEmpty
            return state.isSweeping
        }
    }
}
