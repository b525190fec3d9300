import Catalogue
import ChunkCore

/// Chooses the images to remove.
package enum EvictionPolicy: Sendable {
    /// Remove everything that no mount and no pin keeps.
    case all
    /// Free at least these bytes, since a write did not fit or the cache is over its quota.
    case bytes(UInt64)
    /// Free these bytes, since too little of the disk is free. Images that were just used stay, as they may be about to
    /// be mounted.
    case free(UInt64)

    /// How long an image stays after its last use while there still is space.
    static let leastAge = 120.0

    /// How long an image that is still mounted stays after its last use: `chunkctl mount` may be about to bind it.
    private static let leastMountedAge = 10.0

    /// Bytes to free, or nil for as many as possible.
    var goal: UInt64? {
        switch self {
        case .bytes(let bytes), .free(let bytes): bytes
        case .all: nil
        }
    }

    /// The images that may be removed, least recently used first. `now` is a Unix time in seconds.
    /// - Parameter retained: images that the node has only as a holder. They go first, however new they are.
    func candidates(
        among images: [GateProtocol.ImageInfo], records: [Digest: CatalogueImage], held: Set<Digest>, dryRun: Bool,
        now: Double, retained: Set<Digest> = []
    ) -> [GateProtocol.ImageInfo] {
        var usedBefore = Double.infinity
        if case .free = self { usedBefore = now - Self.leastAge }
        // Users may unmount their mounts of an image with umount(8), and chunkgate's own mount then stays. Only an
        // attempt to unmount it tells whether it is in use, so a dry run leaves such images out.
        // containerd alone removes the images that it has.
        return images.filter { !($0.mounted && (dryRun || $0.isPartial)) && records[$0.manifest]?.isPinned != true }
            .map { info -> (lastUsed: Double, info: GateProtocol.ImageInfo) in
                let lastUsed = records[info.manifest]?.lastUsed ?? 0
                if retained.contains(info.manifest), !info.mounted { return (min(0, lastUsed - now) - 1, info) }
                // If the last use is in the future, the clock was ahead then. Such an image would stay until that time
                // has come.
                return (lastUsed > now + Self.leastAge ? 0 : lastUsed, info)
            }
            .filter { $0.lastUsed < ($0.info.mounted ? min(usedBefore, now - Self.leastMountedAge) : usedBefore) }
            .filter { !held.contains($0.info.manifest) }
            .sorted { ($0.lastUsed, $0.info.manifest) < ($1.lastUsed, $1.info.manifest) }
            .map(\.info)
    }

    /// Bytes that the gate will report as freed: the image's bootstrap, and the resident bytes of blobs that only this
    /// image names.
    static func freed(by info: GateProtocol.ImageInfo, among images: [GateProtocol.ImageInfo]) -> UInt64 {
        var alone: [UInt32: UInt64] = info.blobs.reduce(into: [:]) { $0[$1.handle] = $1.residentBytes }
        for other in images where other.manifest != info.manifest {
            for blob in other.blobs { alone[blob.handle] = nil }
        }
        return alone.values.reduce(info.bootstrapSize, +)
    }
}
