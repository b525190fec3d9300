import ChunkCore

/// Follows the sequential readers of one blob, and names the chunks to fetch before they ask.
///
/// It is told of the first access to every chunk, fetched or resident. Several readers at different places are followed
/// at once. A reader that jumps about is never followed, so random reads cause no extra fetch. After `Limits.trigger`
/// consecutive chunks a window opens at two chunks. It grows each time the reader has used half of it (the scheme of
/// the kernel's own readahead, mm/readahead.c, in chunks). Each such step costs a round trip, so with a distant
/// source the window grows faster, until it covers several round trips.
///
/// A value without clock or I/O; one user at a time.
package struct ReadAheadDetector: Sendable {
    package struct Limits: Sendable, Equatable {
        /// Readers of one blob that are followed at once. The one that was silent for longest makes room.
        package var streams = 64
        /// Consecutive chunks before anything is fetched ahead. With two, any small file across a chunk boundary would
        /// start read-ahead.
        package var trigger = 3
        /// First window, in chunks.
        package var firstWindow = 2
        /// Largest window, in raw bytes.
        package var maxWindowBytes = 128 << 20
        /// Largest window that a distant source may call for: twice the most that is ever in flight.
        package var maxDistantWindowBytes: Int = 1 << 30
        /// Limit of the raw bytes that `ReadAround` keeps requested in one blob.
        package var maxAroundBytes: Int = 64 << 20
        /// Whether read-ahead follows the measured link. Otherwise every source counts as near.
        package var isAdaptive: Bool = true
        /// A reader may skip or repeat this many chunks, since the requests of kernel read-ahead and several threads
        /// come out of order.
        package var slack = 2

        package init() {}
    }

    private struct Stream {
        /// The chunk after the last one accessed.
        var next: Int
        /// Number of consecutive chunks that were accessed.
        var length: Int
        /// Those of them since the reader last jumped within its window.
        var run: Int = 1
        /// End of the chunks that were requested ahead.
        var ahead: Int
        /// The window in chunks; 0 before the trigger.
        var window: Int
        /// Ends of files that the reader has passed.
        var filesRead = 0
        var lastUse: UInt64
    }

    /// More is requested when half of the window is left. So one long range is on its way while the next is requested.
    private static let refill = 2

    /// Round trips that the window of a distant source covers. A request takes several, since one connection gets only
    /// a part of the link. The surplus also lets the measured bandwidth grow.
    private static let roundTrips: Int = 16
    /// That window is at most this multiple of what was read in a row, which bounds the waste when the reader stops.
    private static let distantGrowth: Int = 8

    /// A reader that has gone on from one file to the next so many times reads the files in their order.
    private static let filesInOrder = 3

    /// The chunks of each file that has several, in order; nil when they are not known. Read-ahead ends with the file that
    /// is read.
    package var files: [Range<Int>]?
    private let limits: Limits
    private let chunkCount: Int
    /// Window limit in chunks: `maxWindowBytes` over the blob's mean chunk.
    private let maxWindow: Int
    private let maxDistantWindow: Int
    private var streams: [Stream] = []
    private var uses: UInt64 = 0

    package init(chunkCount: Int, rawSize: UInt64, limits: Limits = Limits()) {
        self.limits = limits
        self.chunkCount = chunkCount
        let mean = max(1, rawSize / UInt64(max(1, chunkCount)))
        maxWindow = max(limits.firstWindow, Int(UInt64(limits.maxWindowBytes) / mean))
        maxDistantWindow = Int(UInt64(limits.maxDistantWindowBytes) / mean)
    }

    /// Notes the first access to a chunk. Returns the chunks to fetch now, often none.
    package mutating func access(_ chunk: Int, _ roundTrip: RoundTrip = .negligible) -> Range<Int> {
        uses += 1
        guard let number = stream(near: chunk) else {
            let fresh = Stream(next: chunk + 1, length: 1, ahead: chunk + 1, window: 0, lastUse: uses)
            if streams.count < limits.streams {
                streams.append(fresh)
            } else if let oldest = streams.indices.min(by: { streams[$0].lastUse < streams[$1].lastUse }) {
                streams[oldest] = fresh
            }
            return 0..<0
        }
        var stream = streams[number]
        stream.lastUse = uses
        let fileEnd = end(ofFileAt: chunk)
        if stream.next <= chunk, end(ofFileAt: stream.next - 1) <= chunk { stream.filesRead += 1 }
        stream.length += 1
        stream.run = chunk <= stream.next + limits.slack ? stream.run + 1 : 1
        stream.next = max(stream.next, chunk + 1)
        stream.ahead = max(stream.ahead, stream.next)
        var wanted = 0..<0
        let distant: Int = min(roundTrip.chunks * Self.roundTrips, stream.run * Self.distantGrowth, maxDistantWindow)
        if stream.length >= limits.trigger,
            stream.ahead - stream.next <= max(stream.window / Self.refill, distant * 3 / 4)
        {
            stream.window = max(nextWindow(of: stream), distant)
            let end = min(
                stream.next + stream.window, chunkCount, stream.filesRead < Self.filesInOrder ? fileEnd : chunkCount)
            if end > stream.ahead {
                wanted = stream.ahead..<end
                stream.ahead = end
            }
        }
        streams[number] = stream
        return wanted
    }

    /// The end of the file that goes on after a chunk, in chunks. It is the chunk's own end when no file does.
    private func end(ofFileAt chunk: Int) -> Int {
        guard let files else { return chunkCount }
        let next = files.firstSortedIndex { $0.lowerBound > chunk }
        return max(chunk + 1, next > 0 ? files[next - 1].upperBound : 0)
    }

    /// The next window: four times the last while it is small, then twice (readahead's `get_next_ra_size`). Each step
    /// costs a request's latency. It is never larger than the run that was read, since many readers stop
    /// within a file.
    private func nextWindow(of stream: Stream) -> Int {
        if stream.window == 0 { return limits.firstWindow }
        let grown = stream.window < maxWindow / 16 ? stream.window * 4 : stream.window * 2
        return min(grown, maxWindow, max(stream.length, limits.firstWindow))
    }

    /// The stream that this access continues: at its front or, once it runs, anywhere in its window.
    private func stream(near chunk: Int) -> Int? {
        streams.indices.filter { number in
            let stream = streams[number]
            // Before the trigger only the very next chunk counts: two random reads close to each other are not
            // sequential.
            if stream.window == 0 { return chunk == stream.next }
            return chunk >= stream.next - limits.slack && chunk < stream.ahead + limits.slack
        }.min { abs(streams[$0].next - chunk) < abs(streams[$1].next - chunk) }
    }
}
