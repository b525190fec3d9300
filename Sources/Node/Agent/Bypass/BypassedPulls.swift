import ControlAPI
import Synchronization
import Telemetry

/// Counts the pulls that containerd has made while the mirror got no request, since the mirror's last request.
/// Thread-safe.
///
/// It misses a download that ends before the agent has read its entry in containerd's directory `ingest`.
final class BypassedPulls: Sendable {
    typealias Instant = ContinuousClock.Instant

    private struct State {
        var count: Int = 0
        /// When the last of them began.
        var last: Instant?
    }

    /// A pull is noticed after it has begun, so its requests may be this much older.
    static let margin: Duration = .seconds(5)
    /// A pull keeps the hosts that it began with, so one that is noticed this soon may be older than the mirror.
    static let warmUp: Duration = .seconds(15)

    private let start: Instant
    private let lastRequest: @Sendable () -> Instant?
    private let isSetUp: @Sendable () -> Bool
    private let state = Mutex(State())

    /// - Parameter lastRequest: when the mirror was last asked for a manifest or a blob.
    /// - Parameter isSetUp: whether containerd is meant to send every pull to the mirror by now.
    init(
        start: Instant = .now, lastRequest: @escaping @Sendable () -> Instant?, isSetUp: @escaping @Sendable () -> Bool
    ) {
        (self.start, self.lastRequest, self.isSetUp) = (start, lastRequest, isSetUp)
    }

    var count: Int { state.withLock { count(in: $0) } }

    private func count(in state: State) -> Int { state.last.map(hadRequest) == true ? 0 : state.count }

    private func hadRequest(since time: Instant) -> Bool { lastRequest().map { $0 >= time } ?? false }

    /// Notes a pull that has had its turn to ask the mirror.
    func notePull(noticedAt time: Instant) {
        guard time - start >= Self.warmUp, !hadRequest(since: time - Self.margin), isSetUp() else { return }
        state.withLock { state in
            state.count = count(in: state) + 1
            state.last = time
        }
    }

    /// Nil unless there are such pulls. It is a failure if the mirror has never been used.
    var check: DoctorCheck? {
        let count: Int = self.count
        guard count > 0 else { return nil }
        return DoctorCheck(
            name: "pulls", status: lastRequest() == nil ? .fail : .warn,
            found: (count == 1 ? "the last pull" : "the last \(count) pulls") + " of containerd bypassed the mirror",
            advice: "containerd's config_path must be one directory, whose hosts.toml files name the mirror. "
                + "Run helm test, which tries this node and names the missing step: see docs/install/kubernetes.md")
    }

    static func declareMetric(in registry: MetricsRegistry, of pulls: BypassedPulls?) {
        let gauge: Gauge = registry.gauge(
            "chunkd_mirror_bypassed_pulls",
            "Pulls that containerd made without the mirror since the mirror's last request. Only in the chart's pod.")
        registry.onCollect { gauge.set(pulls?.count ?? 0) }
    }
}
