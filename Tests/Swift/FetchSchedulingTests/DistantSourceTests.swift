import ChunkCore
import FetchScheduling
import Testing

/// Readers of one blob in virtual time. The link delivers chunks in the order of their requests.
private struct Link {
    static let chunkBytes = 512 << 10

    let latency: Duration
    let bytesPerSecond: Double
    var chunks = 1024
    var limits = ReadAheadDetector.Limits()

    var chunkTime: Duration { .seconds(Double(Self.chunkBytes) / bytesPerSecond) }
    /// The time of one request for the whole blob.
    var fullDownload: Duration { latency + chunkTime * chunks }

    /// Runs one reader for each list of chunks. The link is unknown until the first chunk has arrived.
    func read(_ lists: [[Int]]) -> (time: Duration, fetched: Int) {
        let size = UInt64(chunks * Self.chunkBytes)
        let measured = RoundTrip(
            LinkEstimate(latency: latency, bandwidth: bytesPerSecond), Blobs.layout(chunks: chunks))
        var detector = ReadAheadDetector(chunkCount: chunks, rawSize: size, limits: limits)
        var around = ReadAround(chunkCount: chunks, rawSize: size, maxBytes: limits.maxAroundBytes)
        var (arrivals, busyUntil) = ([Int: Duration](), Duration.zero)
        var readers = lists.map { (left: $0[...], time: Duration.zero) }
        while let next = readers.indices.filter({ !readers[$0].left.isEmpty })
            .min(by: { readers[$0].time < readers[$1].time })
        {
            let (chunk, now) = (readers[next].left.removeFirst(), readers[next].time)
            func state(_ chunk: Int) -> ReadAround.ChunkState {
                arrivals[chunk].map { $0 <= now ? .resident : .pending } ?? .absent
            }
            func request(_ wanted: [Int]) {
                for chunk in wanted where arrivals[chunk] == nil {
                    busyUntil = max(busyUntil, now + latency) + chunkTime
                    arrivals[chunk] = busyUntil
                }
            }
            let roundTrip = now == .zero ? .negligible : measured
            request([chunk] + detector.access(chunk, roundTrip))
            if state(chunk) != .resident { request(around.miss(chunk, roundTrip, state: state)) }
            readers[next].time = max(now, arrivals[chunk] ?? now)
        }
        return (readers.map(\.time).max() ?? .zero, arrivals.count)
    }
}

/// The same order in every run.
private func scattered(_ chunks: some Sequence<Int>) -> [Int] {
    var random = SplitMix64(seed: 1)
    return chunks.shuffled(using: &random)
}

@Suite struct DistantSourceTests {
    private let gigabit = Link(latency: .milliseconds(50), bytesPerSecond: 125e6)
    /// Small files in three directories, which are a quarter of the blob.
    private let start = scattered([100..<200, 400..<500, 800..<860].joined().filter { $0 % 3 != 0 })

    @Test func aStartThatReadsSmallFilesDoesNotWaitForEach() {
        let result = gigabit.read([start])
        #expect(result.time < gigabit.latency * start.count / 4)
        #expect(result.fetched < gigabit.chunks / 2)
    }

    @Test(arguments: [20, 50, 200])
    func noOrderOfReadsTakesMuchLongerThanAFullDownload(milliseconds: Int) {
        let link = Link(latency: .milliseconds(milliseconds), bytesPerSecond: 125e6)
        let all = 0..<link.chunks
        for order in [Array(all), all.reversed(), scattered(all), all.filter { $0 % 7 == 0 }] {
            #expect(link.read([order]).time < link.fullDownload * 1.6)
        }
    }

    @Test(arguments: [(1, 1e9), (5, 25e6), (9, 125e6), (50, 2e6)])
    func aNearOrSlowLinkCarriesLittleMoreThanIsRead(milliseconds: Int, rate: Double) {
        let link = Link(latency: .milliseconds(milliseconds), bytesPerSecond: rate)
        #expect(link.read([start]).fetched <= start.count * 11 / 10)
    }

    @Test(arguments: [1, 16, 64], [125e6, 3e9])
    func sequentialReadersGetTheRateOfTheLinkWithinFewRoundTrips(readers: Int, rate: Double) {
        let link = Link(latency: .milliseconds(50), bytesPerSecond: rate, chunks: 2048)
        let part = link.chunks / readers
        let result = link.read((0..<readers).map { Array($0 * part..<($0 + 1) * part) })
        #expect(result.time <= link.fullDownload + link.latency * 4)
    }

    @Test func aLoaderThatReadsTensorsInAnyOrderKeepsTheLinkBusy() {
        let link = Link(latency: .milliseconds(50), bytesPerSecond: 500e6, chunks: 2048)
        let order = scattered(0..<64).flatMap { $0 * 32..<($0 + 1) * 32 }
        #expect(link.read([order]).time < link.fullDownload * 1.25)
    }

    @Test(arguments: [16, 64])
    func manyReadersAreFollowedOnANearLinkToo(readers: Int) {
        var detector = ReadAheadDetector(chunkCount: 65_536, rawSize: 1 << 35)
        var wanted = [Int](repeating: 0, count: readers)
        for step in 0..<100 {
            for reader in 0..<readers { wanted[reader] += detector.access(reader * 1000 + step).count }
        }
        #expect(wanted.allSatisfy { $0 >= 100 })
    }

    @Test func theWindowIsBoundedByTheRunTheLinkAndTheLimit() {
        func ahead(after length: Int, roundTrip: Int, limit: Int = 1 << 30) -> Int {
            var limits = ReadAheadDetector.Limits()
            limits.maxDistantWindowBytes = limit
            var detector = ReadAheadDetector(chunkCount: 65_536, rawSize: 1 << 35, limits: limits)
            return (0..<length).map { detector.access($0, RoundTrip(chunks: roundTrip)).upperBound - $0 - 1 }.max() ?? 0
        }
        #expect(ahead(after: 3, roundTrip: 1000) == 24)
        #expect(ahead(after: 30, roundTrip: 10) == 160)
        #expect(ahead(after: 1000, roundTrip: 1000) == 2048)
        #expect(ahead(after: 30, roundTrip: 1000, limit: 32 << 20) == 64)
    }

    @Test func jumpsWithinTheWindowDoNotMakeItGrow() {
        var detector = ReadAheadDetector(chunkCount: 4096, rawSize: 1 << 31)
        let ends = [0, 1, 2, 10, 20, 26, 31].map { detector.access($0, RoundTrip(chunks: 100)).upperBound }
        #expect(ends.max() ?? 0 <= 31 + 1 + 8)
    }

    @Test func hydrationKeepsTwoRoundTripsInFlightFromTheStart() {
        var window = HydrationWindow()
        #expect(window.room(inFlight: 0, roundTripBytes: 6 << 20, now: .zero) == 12 << 20)
    }
}

@Suite struct ReadAroundTests {
    private var around = ReadAround(chunkCount: 1000, rawSize: 1000 << 19, maxBytes: 64 << 20)
    private let roundTrip = RoundTrip(chunks: 3)

    @Test mutating func theNearestAbsentChunksAreNamed() {
        #expect(around.miss(100, roundTrip) { _ in .absent } == [101, 102, 103, 104, 98, 99])
        #expect(around.miss(200, roundTrip) { (195...205).contains($0) ? .resident : .absent } == Array(206...211))
        #expect(around.miss(300, roundTrip) { (280...320).contains($0) ? .resident : .absent } == [])
    }

    @Test mutating func missesShareOneWindowUntilItsChunksArrive() {
        let first = around.miss(100, roundTrip) { _ in .absent }
        #expect(around.miss(500, roundTrip) { first.contains($0) ? .pending : .absent } == [])
        #expect(around.miss(500, roundTrip) { first.prefix(3).contains($0) ? .pending : .absent }.count == 3)
    }

    @Test mutating func nothingIsNamedOutsideTheBlob() {
        #expect(around.miss(0, roundTrip) { _ in .absent } == Array(1...6))
        #expect(around.miss(999, roundTrip) { _ in .absent } == Array(993...998))
        #expect(around.miss(1000, roundTrip) { _ in .absent } == [])
    }

    @Test(arguments: [0, 8])
    func theLimitHoldsOnAnyLink(megabytes: Int) {
        var around = ReadAround(chunkCount: 1000, rawSize: 1000 << 19, maxBytes: megabytes << 20)
        #expect(around.miss(500, RoundTrip(chunks: Int(Int32.max))) { _ in .absent }.count == megabytes * 2)
    }

    @Test(arguments: [(512, 11), (256, 23), (1, 47)])
    func aRoundTripCarriesMoreOfACompressedBlob(frameKiB: Int, chunks: Int) throws {
        let index = Blobs.index(chunks: 100) { $0 }
        let layout = try #require(
            BlobLayout(index, frameSizes: [UInt32](repeating: UInt32(frameKiB << 10), count: 100)))
        #expect(RoundTrip(LinkEstimate(latency: .milliseconds(50), bandwidth: 125e6), layout).chunks == chunks)
    }
}
