import Testing

@testable import Buckets

struct RangeWindowsTests {
    private let windows = RangeWindows()

    private func window(_ key: String, size: UInt64, left: Int, of model: String = "m") -> Int {
        windows.window(for: BucketObject(bucket: "b", key: key, size: size), of: model, rangesLeft: left)
    }

    @Test func theLargestObjectGoesFirstWhicheverHasBegunFirst() {
        #expect(window("c", size: 5, left: 50) == 16)
        #expect(window("b", size: 9, left: 90) == 16)
        #expect(window("a", size: 9, left: 90) == 16)
        #expect([window("b", size: 9, left: 90), window("c", size: 5, left: 50)] == [1, 1])
        // The next one begins while the last ranges are in flight.
        #expect(window("a", size: 9, left: 16) == 16)
        #expect([window("b", size: 9, left: 90), window("c", size: 5, left: 50)] == [16, 1])
    }

    @Test func otherModelsAndShortObjectsDoNotWait() {
        #expect(window("a", size: 9, left: 90) == 16)
        #expect(window("b", size: 5, left: 50, of: "other") == 16)
        #expect(window("c", size: 1, left: 16) == 16)
    }
}
