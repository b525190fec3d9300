import ChunkModel
import ImageFormat
import OCISpec

/// Merges an image's layers as chunkgate does, so that no index is published for an image that nodes would refuse.
///
/// Its calls block. Unchecked: one task uses it, for one call after the other.
package final class MountCheck: @unchecked Sendable {
    /// The reason why no node can mount the image.
    package struct Failure: Error, CustomStringConvertible {
        package let description: String

        fileprivate init(_ reason: String) { description = "no node could mount this image: \(reason)" }
    }

    private let image: OrdinaryImage
    /// The layers that are not merged yet, the lowest first.
    private var remaining: ArraySlice<OrdinaryImage.Layer>
    /// The parts of those of them that were added.
    private var added: [Digest: (headers: [UInt8], hasData: Bool)] = [:]
    private var devices: [Digest] = []
    private var tree: LayerTree = LayerTree()

    package init(_ image: OrdinaryImage) { (self.image, remaining) = (image, image.layers[...]) }

    /// Adds a layer, and merges all that can be merged now. A layer that the image repeats is added once.
    /// - Parameter headers: the layer's headers, compressed with zstd.
    package func add(_ archive: Digest, headers: [UInt8], hasData: Bool) throws(Failure) {
        guard headers.count <= Limits.maxBootstrapSize else {
            throw Failure(
                "layer \(archive) has \(headers.count) bytes of compressed headers, limit \(Limits.maxBootstrapSize)")
        }
        added[archive] = (headers, hasData)
        while let layer = remaining.first, let parts = added[layer.archive] {
            remaining.removeFirst()
            if !remaining.contains(where: { $0.archive == layer.archive }) { added[layer.archive] = nil }
            if parts.hasData, !devices.contains(layer.archive) { devices.append(layer.archive) }
            if layer.isFile { continue }
            guard image.files != nil || devices.count <= Limits.maxBlobsPerImage else {
                throw Failure(ImageDocument.tooManyDataLayers)
            }
            let device: UInt16 = devices.firstIndex(of: layer.archive).map { UInt16($0 + 1) } ?? 0
            do { try tree.add(compressedHeaders: parts.headers, device: device) } catch {
                throw Failure("\(layer.descriptor.digest): \(error)")
            }
        }
    }

    /// Checks the merged tree, once all layers were added.
    package func finish() throws(Failure) {
        if let layer = remaining.first { throw Failure("the index lacks layer \(layer.descriptor.digest)") }
        do throws(LayerError) { try tree.add(filesOf: image, devices: devices) } catch { throw Failure("\(error)") }
        do throws(ErofsError) { try BootstrapWriter.check(tree.fileTree()) } catch { throw Failure("\(error)") }
    }
}
