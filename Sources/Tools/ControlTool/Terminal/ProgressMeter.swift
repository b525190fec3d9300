import ControlAPI

/// Makes the progress line of a long command. Pure.
package struct ProgressMeter: Sendable {
    /// Phases of builds and of chunkd's work, in the user's words.
    private static let names = [
        "fetch": "fetching", "compare": "looking for known chunks", "pack": "compressing", "store": "storing",
        "verify": "checking", "digests": "the indexer is reading the bucket",
        "repair": "fetching again",
        "drain": "fetching the rest", "record": "recording", "pull": "downloading", "retain": "copying to holders",
    ]
    /// Phases without a byte count.
    private static let waits: [String: String] = [
        "resolve": "resolving the reference", "open": "opening the image",
        "rateLimit": "waiting for the Hub's rate limit",
        "indexer": "waiting for the lazy index", "holders": "waiting for holders",
    ]
    /// The rate is the mean of the last seconds, so it follows the network without jumping.
    private static let window = Duration.seconds(10)

    private var phase = ""
    private var looks: [(time: Duration, bytes: UInt64)] = []

    static func name(of phase: String) -> String { names[phase] ?? waits[phase] ?? phase }

    /// `fetching 35%, 358 MiB of 1 GiB, 120 MiB/s, 6 s left`. `now` is the time since the command started.
    package mutating func line(_ report: ProgressReport, now: Duration) -> String {
        if let wait = Self.waits[report.phase] { return "\(wait), \(now.components.seconds) s" }
        let done = report.doneBytes
        // A recording ends when the user ends it, not with the last byte of the image.
        let total = report.phase == "record" ? 0 : report.totalBytes
        if report.phase != phase || done < looks.last?.bytes ?? 0 { looks = [] }
        phase = report.phase
        looks.append((now, done))
        while looks.count > 2, now - looks[1].time >= Self.window { looks.removeFirst() }
        let name = Self.name(of: phase)
        var parts =
            total == 0
            ? ["\(name) \(Table.bytes(done))"]
            : ["\(name) \(Table.percent(done, of: total))", "\(Table.bytes(done)) of \(Table.bytes(total))"]
        // The rate of the first second would be a guess.
        let seconds = (now - looks[0].time) / .seconds(1)
        let rate = Double(done - looks[0].bytes) / max(1, seconds)
        if seconds >= 1, rate >= 1 {
            parts.append(Table.bytes(UInt64(rate)) + "/s")
            if total > done { parts.append(Table.seconds(Double(total - done) / rate) + " left") }
        }
        return parts.joined(separator: ", ")
    }
}
