import HTTPTransfer
import Testing

@Suite struct RetryAfterTests {
    @Test(arguments: [
        ("0", 0), ("7", 7), (" 7 ", 7), ("3600", 60), ("99999999999999999999999", 60),
        ("Sun, 06 Nov 1994 08:49:40 GMT", 3), ("Sunday, 06-Nov-94 08:49:40 GMT", 3), ("Sun Nov  6 08:49:40 1994", 3),
        ("Sun, 06 Nov 1994 08:49:30 GMT", 0), ("Fri, 31 Dec 9999 23:59:59 GMT", 60),
    ])
    func retryAfterIsReadAndClamped(text: String, seconds: Int64) {
        // 784111777 is Sun, 06 Nov 1994 08:49:37 GMT, the example of RFC 9110.
        #expect(RetryAfter.delay(text, now: 784_111_777, limit: .seconds(60)) == .seconds(seconds))
    }

    @Test(arguments: [
        "", "soon", "-5", "1.5", "7 s", "Sun, 32 Nov 1994 08:49:37 GMT", "Sun, 06 Nov 1994 24:49:37 GMT", "0x10",
    ])
    func otherRetryAfterIsNone(text: String) {
        #expect(RetryAfter.delay(text, now: 0, limit: .seconds(60)) == nil)
    }

    @Test func leapDaysAndCenturiesCount() {
        #expect(HTTPDate.seconds("Thu, 01 Jan 1970 00:00:00 GMT") == 0)
        #expect(HTTPDate.seconds("Tue, 29 Feb 2000 00:00:00 GMT") == 951_782_400)
        #expect(HTTPDate.seconds("Sun, 01 Mar 2026 12:00:00 GMT") == 1_772_366_400)
    }

    @Test func mutatedValuesStayWithinTheLimit() {
        let sample = Array("Sun, 06 Nov 1994 08:49:40 GMT".utf8)
        for index in sample.indices {
            for insertion in ["", "9999999999999999999999", "-", "\0", " 7", "é"] {
                let text = String(decoding: sample[..<index] + insertion.utf8 + sample[(index + 1)...], as: UTF8.self)
                let delay = RetryAfter.delay(text, now: 5, limit: .seconds(9)) ?? .zero
                #expect(.zero <= delay && delay <= .seconds(9))
            }
        }
    }
}
