import ChunkCore

/// The cost of one round trip to a blob's source, as the number of chunks that the link could carry in that time: the
/// bandwidth-delay product. Everything that is fetched before it is read is sized in this unit.
package struct RoundTrip: Sendable, Equatable {
    /// A source that is near, slow or not measured yet. Guessing would cost more than the waiting that it saves.
    package static let negligible: RoundTrip = RoundTrip(chunks: 0)
    /// Highest compression ratio that is counted. Beyond it, decompression limits the rate, and not the link.
    private static let maxCompression: Double = 4

    package let chunks: Int

    package init(chunks: Int) { self.chunks = chunks }

    package init(_ link: LinkEstimate, _ layout: BlobLayout) {
        self.init(bytes: link.isFar ? link.bandwidthDelayBytes : 0, of: layout)
    }

    /// - Parameter bytes: on the wire.
    init(bytes: Int, of layout: BlobLayout) {
        let count: Int = layout.index.count
        guard bytes > 0, count > 0 else {
            self = .negligible
            return
        }
        let stored: Double = max(
            Double(layout.storedRange(of: 0..<count).count), Double(layout.index.rawSize) / Self.maxCompression)
        chunks = Int(min(Double(bytes) / (stored / Double(count)), Double(Int32.max)))
    }
}
