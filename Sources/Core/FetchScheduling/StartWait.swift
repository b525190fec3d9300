/// Decides when a pull may return. A value.
///
/// The pull downloads in rounds. A round has the same fraction of what the start needs of each blob, so its duration
/// predicts the whole wait, whichever sources the blobs have and whoever else uses the link.
package struct StartWait: Sendable {
    /// What is absent of one blob.
    package struct Need: Equatable, Sendable {
        /// Stored bytes.
        let missing: Double
        /// The part of them that the start reads.
        let share: Double

        var bytes: Double { missing * share }
    }

    package enum Verdict: Sendable { case wait, proceed, fail }

    /// The longest time for which a started program is expected to wait for data.
    package static let limit: Duration = .seconds(5)
    /// Bytes that need no measurement: `limit` at 2.5 Mbit/s.
    private static let negligibleBytes: Double = Double(3 << 19)
    /// The first round takes a twentieth of the wait that it predicts.
    private static let firstFraction: Double = 0.05
    private static let roundTime: Duration = .seconds(2)
    /// For this long, the first sign of a fast source ends the wait. Later, it has to be fast for `roundTime`, since
    /// a peer may have only a part of the image.
    private static let firstImpression: Duration = .seconds(3)
    /// The pull fails after this time without data if requests fail. If they only hang, it fails after the default of
    /// containerd's `image_pull_progress_timeout`.
    private static let failingTime: Duration = .seconds(30)
    private static let silentTime: Duration = .seconds(300)

    private typealias State = (needs: [Need], at: Duration)

    /// Nil if chunks may have been on their way then. Their arrival says nothing about a rate.
    private let first: State?
    private var round: State
    private var latest: State
    private var lastProgress: Duration
    private var negligible: Double = Self.negligibleBytes
    /// The wait that the last round has predicted, in seconds.
    private var prediction: Double = .infinity
    /// The duration of the latest rounds that have all predicted a short wait.
    private var fastTime: Duration = .zero
    private var isFailing: Bool = false

    /// - Parameter isUndisturbed: no chunk of these blobs has been on its way for long.
    package init(_ needs: [Need], isUndisturbed: Bool, now: Duration) {
        first = isUndisturbed ? (needs, now) : nil
        (round, latest, lastProgress) = ((needs, now), (needs, now), now)
    }

    /// Takes the present needs of the same blobs.
    package mutating func observe(_ needs: [Need], now: Duration) {
        if measured.contains(where: { needs[$0].missing < latest.needs[$0].missing }) { lastProgress = now }
        latest = (needs, now)
    }

    package var verdict: Verdict {
        if measured.isEmpty || fastTime >= Self.roundTime { return .proceed }
        if let first, latest.at - first.at < Self.firstImpression,
            arrived(since: first) >= Double(LinkMeter.probeBytes), isShort(wait(since: first))
        {
            return .proceed
        }
        return latest.at - lastProgress >= (isFailing ? Self.failingTime : Self.silentTime) ? .fail : .wait
    }

    /// The stored bytes to download of each blob.
    package mutating func beginRound() -> [Double] {
        round = latest
        let blobs: [Int] = measured
        let total: Double = blobs.reduce(0) { $0 + latest.needs[$1].bytes }
        let roundSeconds: Double = Self.roundTime / .seconds(1)
        let limitSeconds: Double = Self.limit / .seconds(1)
        let fraction: Double =
            prediction.isFinite
            ? roundSeconds / max(prediction, limitSeconds)
            : max(Self.firstFraction, Double(LinkMeter.probeBytes) / total)
        return latest.needs.indices.map { blobs.contains($0) ? latest.needs[$0].bytes * fraction : 0 }
    }

    /// Call it after `observe`.
    package mutating func endRound(hasFailed: Bool) {
        let time: Duration = latest.at - round.at
        (prediction, isFailing) = (wait(since: round), hasFailed)
        fastTime = isShort(prediction) ? fastTime + time : .zero
        // On a slow link, only the bytes of a second are negligible.
        if prediction.isFinite, time > .zero {
            negligible = min(Self.negligibleBytes, arrived(since: round) / (time / .seconds(1)))
        }
    }

    /// The blobs that count. The smallest are left out, as far as they are negligible together.
    private var measured: [Int] {
        var sum: Double = 0
        return latest.needs.indices.sorted { latest.needs[$0].bytes < latest.needs[$1].bytes }.filter {
            sum += latest.needs[$0].bytes
            return sum > negligible
        }
    }

    private func isShort(_ seconds: Double) -> Bool { seconds <= Self.limit / .seconds(1) }

    private func arrived(since earlier: State) -> Double {
        zip(earlier.needs, latest.needs).reduce(0) { $0 + max(0, $1.0.missing - $1.1.missing) }
    }

    /// The start's wait in seconds, if each blob goes on arriving as it has since then.
    private func wait(since earlier: State) -> Double {
        let seconds: Double = (latest.at - earlier.at) / .seconds(1)
        return measured.map { blob -> Double in
            let arrived: Double = earlier.needs[blob].missing - latest.needs[blob].missing
            return arrived > 0 ? latest.needs[blob].bytes * seconds / arrived : .infinity
        }.max() ?? 0
    }
}
