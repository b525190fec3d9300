import HTTPTransfer
import LinuxSystem
import OCISpec
import Synchronization

/// The pieces of one file that this node has asked a mirror for, and the large ranges that hold the next ones.
/// Thread-safe.
///
/// A node reads ahead only if it has needed every piece for a while. Otherwise it shares the download with peers, and
/// most of a large range would be theirs.
final class HubSpans: Sendable {
    private struct State {
        var asked: RangeSet<UInt64> = RangeSet()
        var spans: [(range: Range<UInt64>, spool: BlobSpool)] = []
    }

    /// The bytes in a row after which reading ahead begins. A file's fetch trees repeat after 64 MiB.
    private static let leastRun: (atStart: UInt64, later: UInt64) = (16 << 20, 68 << 20)
    private static let maxSpan: UInt64 = 128 << 20

    private let state: Mutex<State> = Mutex(State())

    deinit { state.withLock { for span in $0.spans { span.spool.retire() } } }

    /// The span that has this piece, if any. `begin` starts the download of a new one.
    func span(with piece: Range<UInt64>, size: UInt64, begin: (Range<UInt64>) -> BlobSpool?) -> BlobSpool? {
        state.withLock { state in
            state.spans.removeAll { $0.spool.failure != nil || $0.spool.hasServed($0.range) }
            let asked: UInt64 = state.asked.ranges.last?.upperBound ?? 0
            let start: UInt64 = max(asked, state.spans.last?.range.upperBound ?? 0)
            state.asked.insert(contentsOf: piece)
            if let span = state.spans.first(where: { piece.clamped(to: $0.range) == piece }) { return span.spool }
            // Pieces overtake each other, so this one may be ahead of the run. The span also has those in between.
            let run: Range<UInt64>? = state.asked.ranges.last {
                $0.count >= ($0.lowerBound == 0 ? Self.leastRun.atStart : Self.leastRun.later)
            }
            guard let run, start <= piece.lowerBound else { return nil }
            let end: UInt64 = min(size, run.upperBound + min(Self.maxSpan, 2 * UInt64(run.count)))
            guard piece.upperBound <= end else { return nil }
            let range: Range<UInt64> = start..<end
            guard range != piece, state.spans.count < 3, let spool: BlobSpool = begin(range) else { return nil }
            state.spans.append((range, spool))
            return spool
        }
    }
}

extension RegistryClient {
    /// A mirror that serves files itself may ask the Hub about every request, and so use up its rate limit.
    func span(with piece: Range<UInt64>, of read: HubRead) -> BlobSpool? {
        let origin: HTTPURL.Origin = read.call.endpoint.origin
        guard let budget else { return nil }
        // The first pieces count too, although it is not known yet who serves them.
        let isWanted: Bool = hub.servesFiles(origin) && !withHealth(origin, nil, { $0.ignoresRange })
        return hub.spans(of: read.key.target).span(with: piece, size: read.size) { range in
            guard isWanted, let reservation = try? budget.reserve(UInt64(range.count)),
                let file = budget.scratchFile()
            else { return nil }
            let spool = BlobSpool(
                file, from: range.lowerBound, size: range.upperBound, bypassedCaches: false, reservation: reservation)
            let progress = RangeProgress(RangeReader(wanted: range, totalSize: read.size)) {
                spool.append($0) ? .continue : .stop
            }
            var own: HubRead = read
            own.call.control = nil
            Task { [own] in
                do throws(RegistryError) {
                    _ = try await own.stream(progress, bypassingCaches: false, self)
                    spool.end(nil)
                } catch { spool.end(error) }
            }
            return spool
        }
    }
}
