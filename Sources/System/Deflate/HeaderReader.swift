import CZlib

/// Lets zlib check the headers of gzip members and of deflate blocks, and find their ends. ISA-L would accept incomplete
/// sets of codes, and loses its place in a member's header that arrives in pieces. Not thread-safe.
struct HeaderReader: ~Copyable {
    enum Outcome {
        case incomplete
        /// `unusedBits` upper bits of the last byte belong to what follows.
        case complete(unusedBits: Int)
        case invalid(reason: String)
    }

    private let stream: UnsafeMutablePointer<z_stream>

    /// Begins before a member.
    init() throws(DeflateError) { stream = try GzipReader.open(at: .start) }

    deinit { GzipReader.close(stream) }

    func beginMember() { inflateReset2(stream, GzipReader.wholeMember) }

    /// The lower `count` bits of `bits` are the first input.
    func beginBlock(bits: UInt8, count: Int) {
        inflateReset2(stream, GzipReader.blocksAlone)
        inflatePrime(stream, Int32(count), Int32(bits))
    }

    func read(_ bytes: UnsafeRawBufferPointer) -> (taken: Int, outcome: Outcome) {
        var nothing: Bytef = 0
        stream.pointee.next_in = bytes.baseAddress?.assumingMemoryBound(to: Bytef.self)
        stream.pointee.avail_in = uInt(bytes.count)
        let status = withUnsafeMutablePointer(to: &nothing) { output in
            stream.pointee.next_out = output
            return inflate(stream, Z_TREES)
        }
        let taken = bytes.count - Int(stream.pointee.avail_in)
        guard status == Z_OK || status == Z_BUF_ERROR else {
            return (taken, .invalid(reason: stream.pointee.msg.map { String(cString: $0) } ?? "error \(status)"))
        }
        // zlib.h, inflate: the number of bits not used, 128 after a member's header, and 256 after a block's.
        let state = Int(stream.pointee.data_type)
        return (taken, state & (128 | 256) == 0 ? .incomplete : .complete(unusedBits: state & 63))
    }
}
