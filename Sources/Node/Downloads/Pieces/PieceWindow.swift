/// The number of pieces of one layer that are downloaded at once. Pure value.
///
/// Where latency or a cap per connection is the limit, a piece takes no longer when more run beside it, and the window
/// grows. Where the link is the limit, pieces slow each other down, and it shrinks.
package struct PieceWindow: Sendable {
    /// 16 pieces of 4 MiB bring about 700 MB/s at 50 ms and 90 MB/s per connection, more than one thread decompresses.
    package static let bounds: ClosedRange<Int> = 4...16

    package private(set) var pieces: Int = bounds.lowerBound
    private var fastest: Duration?

    package init() {}

    /// Notes the time that a piece took. `wasAwaited`: the decompressor had nothing to do until it arrived.
    package mutating func note(_ elapsed: Duration, wasAwaited: Bool) {
        let best: Duration = min(fastest ?? elapsed, elapsed)
        fastest = best
        if elapsed > best * 2 {
            pieces = max(Self.bounds.lowerBound, pieces - 1)
        } else if wasAwaited, elapsed <= best * 3 / 2, elapsed <= Self.longestPiece {
            pieces = min(Self.bounds.upperBound, pieces + 2)
        }
    }

    /// On a link where a piece takes longer, latency costs little, and more pieces would only delay blocked readers.
    private static let longestPiece: Duration = .seconds(1)
}
