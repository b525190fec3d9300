import ChunkModel
import ImageFormat
import OCISpec

extension LazyIndex {
    /// The metadata of the image's merged tree, made from the headers of its layers as chunkgate makes it; nil when the index
    /// lacks a layer.
    /// - Parameters:
    ///   - devices: the archives that have a device, in the order of the devices.
    ///   - read: returns a part of the index, verified, of at most so many bytes.
    package func bootstrap(
        of image: OrdinaryImage, devices: [Digest], read: (_ part: Descriptor, _ limit: Int) async throws -> [UInt8]
    ) async throws -> [UInt8]? {
        var tree = LayerTree()
        for layer in image.layers {
            guard let parts = layers[layer.archive] else { return nil }
            let headers = try await read(parts.headers, Limits.maxBootstrapSize)
            let device: UInt16 = devices.firstIndex(of: layer.archive).map { UInt16($0 + 1) } ?? 0
            try tree.add(compressedHeaders: headers, device: device)
        }
        return try BootstrapWriter.write(tree.fileTree(), devices: devices.map { .init(size: 0, tag: $0.hex) })
    }
}
