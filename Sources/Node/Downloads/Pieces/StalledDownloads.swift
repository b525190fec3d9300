import Logging
import Synchronization

/// Where the downloads of each repository come from, and why they are being retried. Thread-safe.
package final class StalledDownloads: Sendable {
    private let stalls: Mutex<[String: (pieces: Int, error: String)]> = Mutex([:])
    /// Limit of repositories whose sources are remembered. Beyond it, all are forgotten.
    private static let maxSources: Int = 256

    /// The share of the latest pieces that came from peers.
    private let shares: Mutex<[String: Double]> = Mutex([:])
    private let logger: Logger?

    package init(logger: Logger? = nil) { self.logger = logger }

    /// The error that began the repository's stall; nil if nothing is being retried.
    package func error(of repository: String) -> String? { stalls.withLock { $0[repository]?.error } }

    /// `origin`, `peers` or `both`; nil before the first piece.
    package func source(of repository: String) -> String? {
        shares.withLock { $0[repository] }.map { $0 < 0.1 ? "origin" : $0 > 0.9 ? "peers" : "both" }
    }

    func note(_ repository: String, isFromPeer: Bool) {
        shares.withLock { shares in
            if shares.count >= Self.maxSources, shares[repository] == nil { shares = [:] }
            let new: Double = isFromPeer ? 1 : 0
            shares[repository] = 0.9 * (shares[repository] ?? new) + 0.1 * new
        }
    }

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
