import ChunkCore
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

    private let image: OCIImage
    /// The layers that are not merged yet, the lowest first.
    private var remaining: ArraySlice<OCIImage.Layer>
    /// The parts of those of them that were added.
    private var added: [Digest: (headers: [UInt8], hasData: Bool)] = [:]
    private var devices: [Digest] = []
    private var tree: LayerTree = LayerTree()

    package init(_ image: OCIImage) { (self.image, remaining) = (image, image.layers[...]) }

    /// Adds a layer, and merges all that can be merged now. A layer that the image repeats is added once.
    /// - Parameter headers: the layer's headers, compressed with zstd.
    package func add(_ diffID: Digest, headers: [UInt8], hasData: Bool) throws(Failure) {
        guard headers.count <= Limits.maxBootstrapSize else {
            throw Failure(
                "layer \(diffID) has \(headers.count) bytes of compressed headers, limit \(Limits.maxBootstrapSize)")
        }
        added[diffID] = (headers, hasData)
        while let layer = remaining.first, let parts = added[layer.diffID] {
            remaining.removeFirst()
            if !remaining.contains(where: { $0.diffID == layer.diffID }) { added[layer.diffID] = nil }
            if parts.hasData, !devices.contains(layer.diffID) { devices.append(layer.diffID) }
            if layer.isFile { continue }
            guard image.files != nil || devices.count <= Limits.maxBlobsPerImage else {
                throw Failure(ImageDocument.tooManyDataLayers)
            }
            let device: UInt16 = devices.firstIndex(of: layer.diffID).map { UInt16($0 + 1) } ?? 0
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
