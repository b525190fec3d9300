import ChunkCore
import LinuxSystem
import RegistryClient

/// Decides which images are completed on a disk that is nearly full.
package enum SpaceRation {
    /// The bytes that hydration may take.
    package static func room(in space: FileSystemSpace) -> UInt64 {
        space.free - min(space.free, SpaceLedger.leastFree(of: space.total))
    }

    /// The images that do not fit, with the bytes that they lack. Those that lack least are taken first, and a blob of
    /// several images counts once.
    package static func tooLarge(_ images: [GateProtocol.ImageInfo], room: UInt64) -> [Digest: UInt64] {
        var counted: Set<UInt32> = []
        func missing(_ image: GateProtocol.ImageInfo) -> UInt64 {
            var seen: Set<UInt32> = counted
            return image.blobs.filter { $0.residentCount < $0.chunkCount && seen.insert($0.handle).inserted }
                .reduce(0) { $0 + $1.rawSize - min($1.rawSize, $1.residentBytes) }
        }
        var left: UInt64 = room
        var refused: [Digest: UInt64] = [:]
        for image in images.sorted(by: { (missing($0), $0.manifest) < (missing($1), $1.manifest) }) {
            let bytes: UInt64 = missing(image)
            if bytes > left {
                refused[image.manifest] = bytes
            } else {
                left -= bytes
                counted.formUnion(image.blobs.map(\.handle))
            }
        }
        return refused
    }
}
