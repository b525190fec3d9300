import Logging
import Synchronization

/// The repositories whose downloads are being retried, and why. Thread-safe.
package final class StalledDownloads: Sendable {
    private let stalls: Mutex<[String: (pieces: Int, error: String)]> = Mutex([:])
    private let logger: Logger?

    init(logger: Logger? = nil) { self.logger = logger }

    /// The error that began the repository's stall; nil if nothing is being retried.
    package func error(of repository: String) -> String? { stalls.withLock { $0[repository]?.error } }

    /// Notes a piece's first failure. Call `end` once the piece has arrived or is abandoned.
    func begin(_ repository: String, error: String) {
        let isFirst: Bool = stalls.withLock { stalls in
            stalls[repository, default: (0, error)].pieces += 1
            return stalls[repository]?.pieces == 1
        }
        guard isFirst else { return }
        logger?.warning("retrying a download", metadata: ["repository": "\(repository)", "error": "\(error)"])
    }

    func end(_ repository: String) {
        stalls.withLock { stalls in
            stalls[repository]?.pieces -= 1
            if stalls[repository]?.pieces == 0 { stalls[repository] = nil }
        }
    }
}
