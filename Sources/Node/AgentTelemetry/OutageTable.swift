import ControlAPI
import HTTPTransfer

/// The hosts of registries whose latest requests have failed. A value: time is an argument.
struct OutageTable {
    private struct Streak {
        var cause: String
        var failures: UInt64
        var last: ContinuousClock.Instant
    }

    static let maxHosts: Int = 16
    /// A single failure is usually followed by a retry that succeeds.
    private static let minFailures: UInt64 = 2
    /// Without further requests, nothing is known about a host after this time.
    private static let memory: Duration = .seconds(600)

    private var streaks: [String: Streak] = [:]

    /// - Parameter result: as in `RegistryEvent.exchange`.
    mutating func note(_ result: String, from host: String, now: ContinuousClock.Instant) {
        guard let cause: String = Self.cause(of: result) else {
            // The other errors of a transfer say nothing about the host.
            if TransferError.Code(rawValue: result) == nil { streaks[host] = nil }
            return
        }
        let earlier: UInt64 = streaks[host].map { now - $0.last < Self.memory ? $0.failures : 0 } ?? 0
        streaks[host] = Streak(cause: cause, failures: earlier + 1, last: now)
        if streaks.count > Self.maxHosts, let oldest = streaks.min(by: { $0.value.last < $1.value.last }) {
            streaks[oldest.key] = nil
        }
    }

    func outages(now: ContinuousClock.Instant) -> [RegistryOutage] {
        streaks.filter { $1.failures >= Self.minFailures && now - $1.last < Self.memory }
            .map { host, streak in
                RegistryOutage(
                    host: host, cause: streak.cause, failures: streak.failures,
                    lastFailureSecondsAgo: max(0, (now - streak.last) / .seconds(1)))
            }
            .sorted { $0.host < $1.host }
    }

    private static func cause(of result: String) -> String? {
        if result == "status_5xx" { return "it answers with server errors" }
        if result == "rate_limited" { return "it refuses requests because of a rate limit" }
        return switch TransferError.Code(rawValue: result) {
        case .nameResolution: "its name cannot be resolved"
        case .connect, .connectTimeout: "no connection to it can be made"
        case .tls: "the TLS handshake fails"
        case .certificate: "its certificate is not accepted"
        case .proxy: "the proxy does not connect to it"
        case .firstByteTimeout, .progressTimeout, .totalTimeout: "it does not answer in time"
        case .connectionReset, .shortBody: "it closes connections early"
        default: nil
        }
    }
}
