import Synchronization

/// Bytes that clients hold for as long as they choose. As with `FairShare`, a client never has more than is left free.
/// Nobody waits for them. Thread-safe.
package final class FairAllowance: Sendable {
    /// Bytes that are returned when this ends.
    package final class Share: Sendable {
        private let release: @Sendable () -> Void

        fileprivate init(release: @escaping @Sendable () -> Void) { self.release = release }

        deinit { release() }
    }

    private let each: Int
    private let held = Mutex<[String: Int]>([:])

    /// - Parameter each: the most that one client gets. All together have less than twice as much.
    package init(each: Int) { self.each = each }

    /// Nil unless the client gets all of the bytes.
    package func take(_ bytes: Int, for client: String) -> Share? {
        let isTaken: Bool = held.withLock { held in
            let wanted: Int = held[client, default: 0] + bytes
            guard wanted <= 2 * each - held.values.reduce(bytes, +) else { return false }
            held[client] = wanted
            return true
        }
        guard isTaken else { return nil }
        return Share { [self] in held.withLock { $0[client] = $0[client].flatMap { $0 > bytes ? $0 - bytes : nil } } }
    }
}
