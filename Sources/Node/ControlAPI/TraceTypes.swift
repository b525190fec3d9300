import ChunkCore

/// `POST /v1/traces`: records which chunks of an image are read first. `POST /v1/traces/end`: ends the recording.
package struct TraceRequest: Codable, Equatable, Sendable {
    /// An OCI reference, as for a mount; the image need not be mounted yet.
    package var reference: String

    package init(reference: String) { self.reference = reference }
}

/// Last line of `POST /v1/traces`.
package struct TraceReply: Codable, Equatable, Sendable {
    package var reference: String
    package var manifestDigest: Digest
    /// The trace itself: docs/internals/formats/image.md#access-traces.
    package var trace: String
    package var chunks: UInt64
    /// Raw bytes of these chunks.
    package var bytes: UInt64
    package var imageChunks: UInt64
    /// Number of chunks that were resident when the recording began. Resident chunks that had been read before are not
    /// in the trace.
    package var residentBefore: UInt64
    /// Whether more chunks were read than a trace can hold. The trace then has only the first ones.
    package var isFull: Bool
    package var seconds: Double

    package init(
        reference: String, manifestDigest: Digest, trace: String, chunks: UInt64, bytes: UInt64, imageChunks: UInt64,
        residentBefore: UInt64, isFull: Bool, seconds: Double
    ) {
        self.reference = reference
        self.manifestDigest = manifestDigest
        self.trace = trace
        self.chunks = chunks
        self.bytes = bytes
        self.imageChunks = imageChunks
        self.residentBefore = residentBefore
        self.isFull = isFull
        self.seconds = seconds
    }
}

/// Answer to `POST /v1/traces/end`.
package struct TraceEndReply: Codable, Equatable, Sendable {
    /// Whether there was a recording to end.
    package var ended: Bool

    package init(ended: Bool) { self.ended = ended }
}
