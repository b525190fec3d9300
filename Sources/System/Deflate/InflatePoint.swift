/// A place in a gzip stream where inflating can begin: the start of a member, or any code of a deflate block.
///
/// The method is that of zlib's examples/zran.c. Within a block, a reader first gets the block's header.
package struct InflatePoint: Equatable, Sendable {
    /// The most output that a deflate block may refer back to (RFC 1951, 2).
    package static let maxWindow = 32 << 10
    /// The start of a stream.
    package static let start = InflatePoint(output: 0, input: 0, bits: 0, window: [])

    /// Offset in the output, in bytes.
    package var output: UInt64
    /// Offset of the first input byte of which all bits are needed.
    package var input: UInt64
    /// Number of upper bits (0...7) of the byte before `input` that are needed too.
    package var bits: UInt8
    /// The header of the block that the point is in; nil between two blocks.
    package var header: BlockHeader?
    /// The member's output before this point, its last 32 KiB at most. Empty exactly at the start of a member.
    package var window: [UInt8]

    package init(output: UInt64, input: UInt64, bits: UInt8, header: BlockHeader? = nil, window: [UInt8]) {
        self.output = output
        self.input = input
        self.bits = bits
        self.header = header
        self.window = window
    }

    /// Offset of the first input byte to feed to a reader that begins here.
    package var firstByte: UInt64 { bits > 0 ? input - min(1, input) : input }

    /// Throws unless a reader can begin here, whose output ends at `limit` or before.
    func check(limit: UInt64) throws(DeflateError) {
        guard isPossible else {
            let place = "input \(input), \(bits) bits, window of \(window.count) bytes"
            throw DeflateError(.badPoint, "no stream has the point at \(place)")
        }
        guard output <= limit else { throw .tooLong(limit) }
    }

    /// Whether a stream in a file could have this point.
    private var isPossible: Bool {
        let hasSharedByte = bits > 0
        return bits < 8 && window.count <= Self.maxWindow && input <= UInt64(Int64.max)
            && !(hasSharedByte && (input == 0 || window.isEmpty))
            && header.map { $0.isPossible && !window.isEmpty } ?? true
    }
}
