import HTTPServing
import NIOCore
import Synchronization

/// Several ranges of a blob as `multipart/byteranges` (RFC 9110 section 14.6). One part is open at a time.
final class MultipartBody: StreamedBody {
    typealias Open = @Sendable (Range<UInt64>) async -> (any StreamedBody)?

    private enum Position {
        case before(Int, opened: (any StreamedBody)?)
        case inside(Int, any StreamedBody, left: Int)
        case end
    }

    private let boundary = "\(UInt128.random(in: 0...UInt128.max))"
    private let ranges: [Range<UInt64>]
    private let size: UInt64
    private let open: Open
    private let position: Mutex<Position>

    /// Nil unless the first part can be opened.
    init?(_ ranges: [Range<UInt64>], ofSize size: UInt64, open: @escaping Open) async {
        guard let range = ranges.first, let first = await open(range) else { return nil }
        (self.ranges, self.size, self.open) = (ranges, size, open)
        position = Mutex(.before(0, opened: first))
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
        case .before(let number, let opened):
            if number < ranges.count {
                guard let part = opened == nil ? await open(ranges[number]) : opened else { return nil }
                position.withLock { $0 = .inside(number, part, left: ranges[number].count) }
            }
            return ByteBuffer(string: delimiter(number))
        case .inside(let number, let part, let left):
            guard let bytes = await part.next() else { return nil }
            let rest = left - bytes.readableBytes
            position.withLock { $0 = rest > 0 ? .inside(number, part, left: rest) : .before(number + 1, opened: nil) }
            return bytes
        case .end: return nil
        }
    }
}
