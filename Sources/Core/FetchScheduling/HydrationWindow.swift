/// Limits the bytes that hydration has in flight to what its sources delivered in the last quarter to half second.
///
/// A reader that needs a chunk of a request in flight waits for that request, and otherwise shares the link with it.
/// So requests must be short in time, whatever the link's speed. On a fast link the window doubles with each batch.
package struct HydrationWindow {
    /// Two seconds at 16 Mbit/s. Less would only add requests on faster links.
    package static let minimumBytes: Int = 4 << 20
    private static let period: Duration = .milliseconds(250)

    private var periodStart: Duration = .zero
    private var current: Int = 0
    private var previous: Int = 0

    package init() {}

    package mutating func noteDelivered(_ bytes: Int, now: Duration) {
        advance(to: now)
        current += bytes
    }

    /// The bytes to request next. 0 while more than half of the window is in flight, so that ranges stay long.
    /// The window covers at least two round trips of `roundTripBytes` each.
    package mutating func room(inFlight: Int, roundTripBytes: Int = 0, now: Duration) -> Int {
        advance(to: now)
        let limit: Int = max(Self.minimumBytes, 2 * roundTripBytes, previous + current)
        return inFlight > limit / 2 ? 0 : limit - inFlight
    }

    private mutating func advance(to now: Duration) {
        guard now - periodStart >= Self.period else { return }
        previous = now - periodStart < Self.period * 2 ? current : 0
        (current, periodStart) = (0, now)
    }
}
