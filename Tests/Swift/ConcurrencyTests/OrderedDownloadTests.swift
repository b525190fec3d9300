import Concurrency
import Testing

@Suite(.timeLimit(.minutes(1)))
struct OrderedDownloadTests {
    struct Failure: Error {}

    let events = AsyncStream<Int>.makeStream()

    /// Waits until it is cancelled, and then reports its number.
    func hang(_ number: Int) async throws -> Int {
        defer { events.continuation.yield(number) }
        // A download that never answers: this outlasts the time limit, so only cancellation ends it.
        try await Task.sleep(for: .seconds(600))
        return number
    }

    func reported(_ count: Int) async -> Set<Int> {
        await events.stream.prefix(count).reduce(into: []) { $0.insert($1) }
    }

    @Test func piecesAreReturnedInOrderWhenTheFirstArrivesLast() async throws {
        var download = OrderedDownload(count: 5, guaranteed: 3) { number in
            if number == 0 { #expect(await reported(2) == [1, 2]) } else { events.continuation.yield(number) }
            return number * 10
        }
        defer { download.close() }
        var found: [[Int]] = []
        while let piece = try await download.next(window: 3) { found.append([piece.number, piece.value]) }
        #expect(found == (0..<5).map { [$0, $0 * 10] })
    }

    @Test func aDownloadEndsWhileAStalledOneHasTheWholeAllowance() async throws {
        let extra = SharedAllowance(8)
        #expect(extra.resize(0, to: 100) == 8)
        var download = OrderedDownload(count: 5, guaranteed: 2, extra: extra) { $0 }
        defer { download.close() }
        var found: [Int] = []
        while let piece = try await download.next(window: 50) { found.append(piece.value) }
        #expect(found == Array(0..<5))
    }

    @Test func closingAfterAFailureCancelsTheWindowAndReturnsTheAllowance() async {
        let extra = SharedAllowance(2)
        var download = OrderedDownload(count: 100, guaranteed: 2, extra: extra) { number in
            if number == 0 { throw Failure() }
            return try await hang(number)
        }
        await #expect(throws: Failure.self) { try await download.next(window: 50) }
        #expect(extra.resize(0, to: 9) == 0)
        download.close()
        #expect(await reported(3) == [1, 2, 3])
        #expect(extra.resize(0, to: 9) == 2)
    }

    @Test func cancellingTheCallerCancelsEveryPiece() async {
        let caller = Task {
            var download = OrderedDownload(count: 2, guaranteed: 4) { try await hang($0) }
            _ = try await download.next(window: 4)
        }
        caller.cancel()
        await #expect(throws: CancellationError.self) { try await caller.value }
        #expect(await reported(2) == [0, 1])
    }
}
