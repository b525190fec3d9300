import LinuxSystem
import ChunkCore
import ControlAPI

/// The state and the schedule of one image that is selected for this node. A value; times are on a monotonic clock.
struct PreheatJob {
    private static let firstPause: Duration = .seconds(2)
    private static let maxPause: Duration = .seconds(300)
    /// The limit after a failure within a whole layer, whose download starts over each time.
    private static let maxCostlyPause: Duration = .seconds(3600)
    private static let maxErrorLength: Int = 400

    private(set) var status: PreheatStatus
    private var failures: Int = 0
    private var retry: Duration?
    /// When the reference was last resolved to a complete image.
    private var checked: Duration?
    private var isWithinLayer: Bool = false
    /// The value of `status.doneBytes` up to which disk space has been granted.
    private var admittedBytes: UInt64 = 0

    init(_ name: String) { status = PreheatStatus(reference: name, state: .pending) }

    /// Disk space that was granted and is not used yet.
    var reservedBytes: UInt64 {
        status.state == .downloading ? admittedBytes - min(admittedBytes, status.doneBytes) : 0
    }

    /// - Parameter refresh: the time between two checks of the tag; zero for none.
    func isDue(now: Duration, refresh: Duration) -> Bool {
        if let retry { return now >= retry }
        guard status.state == .ready else { return true }
        return refresh > .zero && checked.map { now >= $0 + refresh } ?? true
    }

    mutating func begin(_ digest: Digest) {
        status = PreheatStatus(reference: status.reference, state: .downloading, manifestDigest: digest)
        admittedBytes = 0
    }

    mutating func reserve(_ bytes: UInt64) { admittedBytes = status.doneBytes + bytes }

    mutating func note(_ progress: ProgressReport) {
        guard status.state == .downloading else { return }
        (status.doneBytes, status.totalBytes) = (progress.doneBytes, progress.totalBytes)
        isWithinLayer = progress.phase == "pull" && progress.doneBytes > 0
    }

    /// - Parameter checked: nil if the image was found on the node, and the registry has not been asked.
    mutating func complete(_ digest: Digest, bytes: UInt64, checked: Duration?) {
        self = PreheatJob(status.reference)
        (status.state, status.manifestDigest, status.doneBytes, status.totalBytes) = (.ready, digest, bytes, bytes)
        self.checked = checked
    }

    /// A ready image stays ready, since only the check of its tag has failed.
    /// - Parameter jitter: from 0 to 1. It shortens the pause by up to a quarter.
    mutating func fail(_ message: String, now: Duration, unixSeconds: Double, jitter: Double) {
        let limit: Duration = isWithinLayer ? Self.maxCostlyPause : Self.maxPause
        failures += 1
        let pause: Duration = Backoff(first: Self.firstPause, limit: limit, jitter: 0.25)
            .delay(afterFailures: failures, random: jitter)
        retry = now + pause
        isWithinLayer = false
        if status.state != .ready { status.state = .failed }
        status.error = String(message.prefix(Self.maxErrorLength))
        status.retryUnixSeconds = unixSeconds + pause / Duration.seconds(1)
    }

    /// Ends the backoff, and has the tag checked again.
    mutating func expedite() { (failures, retry, checked) = (0, nil, nil) }
}
