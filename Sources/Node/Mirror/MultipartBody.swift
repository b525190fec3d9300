import Cluster
import HTTPServing
import NIOCore
import Synchronization

/// Several ranges of a blob as `multipart/byteranges` (RFC 9110 section 14.6).
///
/// Opening a range verifies a whole piece of the blob. So ranges that share a piece are read as one span, whose gaps are
/// skipped.
final class MultipartBody: StreamedBody {
    typealias Open = @Sendable (Range<UInt64>) async -> (any StreamedBody)?

    private struct Span {
        let body: any StreamedBody
        /// The bytes that are neither sent nor skipped. `buffer` has the first of them.
        var left: Range<UInt64>
        var buffer = ByteBuffer()
    }

    private enum Position {
        case before(Int, Span?)
        case inside(Int, Span)
        case end
    }

    private let boundary = "\(UInt128.random(in: 0...UInt128.max))"
    private let ranges: [Range<UInt64>]
    private let size: UInt64
    private let open: Open
    private let position: Mutex<Position>

    /// Nil unless the first part can be opened.
    init?(_ ranges: [Range<UInt64>], ofSize size: UInt64, open: @escaping Open) async {
        guard let first = await Self.span(of: ranges[...], open) else { return nil }
        (self.ranges, self.size, self.open) = (ranges, size, open)
        position = Mutex(.before(0, first))
    }

    /// The span that begins with the first of these ranges.
    private static func span(of ranges: ArraySlice<Range<UInt64>>, _ open: Open) async -> Span? {
        guard var whole = ranges.first else { return nil }
        for range in ranges.dropFirst() {
            guard range.lowerBound / LayerPieces.size == (whole.upperBound - 1) / LayerPieces.size else { break }
            whole = whole.lowerBound..<range.upperBound
        }
        return await open(whole).map { Span(body: $0, left: whole) }
    }

    var response: ServerResponse {
        let length = (0...ranges.count).reduce(0) { $0 + delimiter($1).utf8.count } + ranges.reduce(0) { $0 + $1.count }
        return ServerResponse(
            206, headers: [("Content-Type", "multipart/byteranges; boundary=\(boundary)")],
            body: .stream(self, length: UInt64(length)))
    }

    /// The text before a part, or after the last one.
    private func delimiter(_ number: Int) -> String {
        guard number < ranges.count else { return "\r\n--\(boundary)--\r\n" }
        return "\r\n--\(boundary)\r\nContent-Type: application/octet-stream\r\n"
            + "Content-Range: bytes \(ranges[number].lowerBound)-\(ranges[number].upperBound - 1)/\(size)\r\n\r\n"
    }

    func next() async -> ByteBuffer? {
        switch position.withLock({ exchange(&$0, with: .end) }) {
        case .before(let number, var span):
            if number < ranges.count {
                if span?.left.isEmpty != false { span = await Self.span(of: ranges[number...], open) }
                guard let span else { return nil }
                position.withLock { $0 = .inside(number, span) }
            }
            return ByteBuffer(string: delimiter(number))
        case .inside(let number, var span):
            let range = ranges[number]
            while true {
                if span.buffer.readableBytes == 0 {
                    guard let bytes = await span.body.next() else { return nil }
                    span.buffer = bytes
                }
                let isGap = span.left.lowerBound < range.lowerBound
                let wanted = (isGap ? range.lowerBound : range.upperBound) - span.left.lowerBound
                let count = min(Int(wanted), span.buffer.readableBytes)
                let bytes = span.buffer.readSlice(length: count)
                span.left = span.left.dropFirst(count)
                if isGap { continue }
                position.withLock { [span] in $0 = count < wanted ? .inside(number, span) : .before(number + 1, span) }
                return bytes
            }
        case .end: return nil
        }
    }
}
