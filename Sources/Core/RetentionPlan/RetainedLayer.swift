import ChunkCore

/// A layer or model file, as far as placement and eviction need to know it.
package struct RetainedLayer: Equatable, Sendable {
    /// A content record describes a layer in 64 parts, so it can locate no more segments than that.
    package static let maxSegments = 64
    /// 4 TiB, so that no sum over layers and holders overflows.
    package static let maxBytes: UInt64 = 1 << 42

    package let id: WireID
    /// The hash of the repository of its latest image.
    package var repository: UInt64
    /// The size of one copy on disk.
    package let bytes: UInt64
    package let segmentCount: Int
    /// When a use last began or ended, in Unix seconds. The layers of one image have the same time.
    package var lastUsed: UInt64

    package init(id: WireID, repository: UInt64, bytes: UInt64, segmentCount: Int, lastUsed: UInt64) {
        self.id = id
        self.repository = repository
        self.bytes = bytes
        self.segmentCount = segmentCount
        self.lastUsed = lastUsed
    }

    /// A hash of a repository's name that is the same on all nodes. It does not hide a name that can be guessed.
    package static func repository(named name: String) -> UInt64 {
        name.utf8.reduce(0) { SplitMix64.mix($0 ^ UInt64($1)) }
    }

    /// Whether the layer is within the limits. Other layers are never retained.
    package var isValid: Bool {
        (1...Self.maxSegments).contains(segmentCount) && (UInt64(segmentCount)...Self.maxBytes).contains(bytes)
    }

    /// The mean size of a segment, rounded up.
    package var segmentBytes: UInt64 { isValid ? (bytes - 1) / UInt64(segmentCount) + 1 : 0 }

    var allSegments: SegmentSet { SegmentSet(bits: ~(UInt64.max << segmentCount)) }

    /// Whether segment numbers mean the same in both descriptions.
    func isCutLike(_ other: RetainedLayer) -> Bool { bytes == other.bytes && segmentCount == other.segmentCount }
}

/// What one holder has of one layer.
package struct Holding: Equatable, Sendable {
    package var layer: RetainedLayer
    /// The segments that are verified and on disk.
    package var held: SegmentSet
    /// Whether the holder may not pull the layer. Its share then goes to other holders.
    package var isRefused: Bool
    /// Whether the holder intends to delete its segments, because others have them.
    var isSurplus = false
    var verdict = Verdict.twoCopies

    package init(layer: RetainedLayer, held: SegmentSet = SegmentSet(), isRefused: Bool = false) {
        self.layer = layer
        self.held = held
        self.isRefused = isRefused
    }

    package var heldBytes: UInt64 { UInt64(held.count) * layer.segmentBytes }
}
