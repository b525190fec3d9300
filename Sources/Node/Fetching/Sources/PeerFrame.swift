import Zstandard

/// A zstd frame in which a peer sends one chunk.
package struct PeerFrame: Sendable {
    package let size: Int
    /// Nil unless it is a delta.
    package let deltas: (any DeltaDecoder)?

    package init(size: Int, deltas: (any DeltaDecoder)? = nil) { (self.size, self.deltas) = (size, deltas) }
}

/// Has the bases that one request has offered.
package protocol DeltaDecoder: Sendable {
    /// Decodes a chunk into exactly `output`, and verifies it. It blocks. After false, the chunk is requested without bases.
    func decode(
        _ frame: UnsafeRawBufferPointer, of chunk: Int, into output: UnsafeMutableRawBufferPointer,
        with decompressor: borrowing FrameDecompressor
    ) -> Bool
}
