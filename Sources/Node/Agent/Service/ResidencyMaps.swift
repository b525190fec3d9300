import ChunkCore
import ControlAPI
import Fetching
import ImageState
import Images
import Mirror

/// Downsamples the gate's residency maps for display.
struct ResidencyMaps: Sendable {
    private static let maxImages: Int = 256

    /// A blob's number of chunks, and its bitmap unless it is complete.
    typealias Blob = (count: Int, bits: [UInt8]?)

    let images: ImageService
    let soleMirror: MirrorEndpoint?

    func all() async throws -> ResidencyReply {
        let gate: GateClient = images.dependencies.gate
        if let soleMirror { return ResidencyReply(images: soleMirror.images.map(Self.map(ofMirrored:))) }
        // Handles are valid only on the connection that listed them.
        guard let connection = gate.current else { throw AgentError(.gateAway, "chunkgate is not connected") }
        let list: [GateProtocol.ImageInfo] = try await gate.list()
        let recent: [ImageSummary] = await images.queries.summaries(list, quarantined: [])
            .sorted { ($0.lastUsedUnixSeconds ?? 0) > ($1.lastUsedUnixSeconds ?? 0) }
        var maps: [ImageResidency] = []
        for image in recent.prefix(Self.maxImages) {
            var blobs: [Blob] = []
            for blob in list.first(where: { $0.manifest == image.manifestDigest })?.blobs ?? [] {
                var bits: [UInt8]? = blob.residentCount == blob.chunkCount ? nil : []
                if bits != nil, blob.residentCount > 0 {
                    // The image may have been removed since it was listed.
                    bits = (try? await gate.residency(blob.handle, on: connection)) ?? []
                }
                blobs.append((Int(blob.chunkCount), bits))
            }
            maps.append(Self.map(of: image, blobs))
        }
        return ResidencyReply(images: maps.sorted { $0.manifestDigest < $1.manifestDigest })
    }

    private static func map(of image: ImageSummary, _ blobs: [Blob]) -> ImageResidency {
        var map = ImageResidency(manifestDigest: image.manifestDigest, references: image.references)
        map.chunks = image.chunks
        map.residentChunks = image.residentChunks
        map.cells = cells(blobs)
        return map
    }

    /// The limit bounds the work for sizes that a manifest merely claims.
    private static func map(ofMirrored image: ImageSummary) -> ImageResidency {
        map(of: image, image.blobs.map { (min(Int($0.chunks), ImageResidency.maxCells), $0.fullyCached ? nil : []) })
    }

    static func cells(_ blobs: [Blob]) -> [UInt8] {
        let total: Int = blobs.reduce(0) { $0 + $1.count }
        let count: Int = min(total, ImageResidency.maxCells)
        var cells: [(resident: Int, all: Int)] = Array(repeating: (0, 0), count: count)
        var first: Int = 0
        for blob in blobs {
            for chunk in 0..<blob.count {
                let cell: Int = (first + chunk) * count / total
                cells[cell].all += 1
                let byte: UInt8 = blob.bits.map { chunk / 8 < $0.count ? $0[chunk / 8] : 0 } ?? .max
                cells[cell].resident += Int(byte >> UInt8(chunk % 8) & 1)
            }
            first += blob.count
        }
        return cells.map { $0.resident == 0 ? 0 : UInt8(max(1, $0.resident * 100 / $0.all)) }
    }
}
