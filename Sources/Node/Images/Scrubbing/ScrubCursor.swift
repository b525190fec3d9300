import ChunkCore

/// The position of the pass that checks everything on disk: images by digest, their blobs and chunks in order.
struct ScrubCursor: Codable, Equatable, Sendable {
    /// Hexadecimal digest of the image's manifest. Empty before the first image.
    var image = ""
    var blob = 0
    var chunk = 0

    /// The chunks to hash next.
    struct Target: Equatable {
        let cursor: ScrubCursor
        let manifest: Digest
        let blob: GateProtocol.BlobInfo
    }

    /// The first blob at or after this position that has chunks left; nil at the end. A blob of several images is
    /// checked with the first of them.
    func target(in images: [GateProtocol.ImageInfo]) -> Target? {
        var seen: Set<UInt32> = []
        let start: Digest? = Digest(hex: image)
        for info in images.sorted(by: { $0.manifest < $1.manifest }) {
            for (number, blob) in info.blobs.enumerated() where seen.insert(blob.handle).inserted {
                if let start, info.manifest < start { continue }
                let own = ScrubCursor(image: info.manifest.hex, blob: number, chunk: 0)
                if (own.image, own.blob) < (image, self.blob) { continue }
                let first = (own.image, own.blob) == (image, self.blob) ? chunk : 0
                guard first < Int(blob.chunkCount) else { continue }
                let cursor = ScrubCursor(image: own.image, blob: number, chunk: first)
                return Target(cursor: cursor, manifest: info.manifest, blob: blob)
            }
        }
        return nil
    }
}
