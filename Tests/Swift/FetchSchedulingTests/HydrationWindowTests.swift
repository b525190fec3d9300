import FetchScheduling
import Testing

@Suite struct HydrationWindowTests {
    /// The batches of ten seconds on a link that delivers chunks of 256 KiB in order.
    private func batches(bytesPerSecond: Int) -> [Int] {
        let chunk = 256 << 10
        var (window, inFlight, now, batches) = (HydrationWindow(), 0, Duration.zero, [Int]())
        while now < .seconds(10) {
            let room = min(window.room(inFlight: inFlight, now: now), 32 << 20)
            if room > 0 { batches.append(room) }
            inFlight += room - chunk
            now += .seconds(Double(chunk) / Double(bytesPerSecond))
            window.noteDelivered(chunk, now: now)
        }
        return batches
    }

    @Test(arguments: [2 << 20, 25 << 20])
    func aBatchOccupiesASlowLinkOnlyBriefly(rate: Int) throws {
        #expect(try #require(batches(bytesPerSecond: rate).max()) <= max(HydrationWindow.minimumBytes, rate / 2))
    }

    @Test func aFastLinkSoonGetsFullBatches() {
        #expect(batches(bytesPerSecond: 1 << 30).prefix(16).contains(32 << 20))
    }

    @Test func theWindowShrinksAfterAPause() {
        var window = HydrationWindow()
        window.noteDelivered(100 << 20, now: .seconds(1))
        #expect(window.room(inFlight: 0, now: .seconds(1)) == 100 << 20)
        #expect(window.room(inFlight: 0, now: .seconds(2)) == HydrationWindow.minimumBytes)
    }
}
