import ChunkModel
import ImageFormat
import Integrity
import OCISpec

extension LayerTree {
    /// Merges an image's tar layers, and then a model's files. This blocks.
    /// - Parameters:
    ///   - headers: the compressed metadata of each tar layer, by its diff ID.
    ///   - devices: the layers that have a device, in the order of the devices.
    package init(_ image: OrdinaryImage, headers: [Digest: [UInt8]], devices: [Digest]) throws {
        self.init()
        for layer in image.layers where !layer.isFile {
            try add(compressedHeaders: headers[layer.archive] ?? [], device: Self.device(layer.archive, in: devices))
        }
        try add(filesOf: image, devices: devices)
    }

    mutating func add(filesOf image: OrdinaryImage, devices: [Digest]) throws(LayerError) {
        guard let files = image.files?.files else { return }
        try add(files) { Self.device($0.layerID, in: devices) }
    }

    private static func device(_ layer: Digest, in devices: [Digest]) -> UInt16 {
        devices.firstIndex(of: layer).map { UInt16($0 + 1) } ?? 0
    }
}

extension LazyIndex {
    /// The metadata of the image's merged tree, made from the headers of its layers as chunkgate makes it; nil when the index
    /// lacks a layer.
    /// - Parameters:
    ///   - devices: the archives that have a device, in the order of the devices.
    ///   - read: returns a part of the index, verified, of at most so many bytes.
    package func bootstrap(
        of image: OrdinaryImage, devices: [Digest], read: (_ part: Descriptor, _ limit: Int) async throws -> [UInt8]
    ) async throws -> [UInt8]? {
        var headers: [Digest: [UInt8]] = [:]
        for layer in image.layers where !layer.isFile {
            guard let parts = layers[layer.archive] else { return nil }
            headers[layer.archive] = try await read(parts.headers, Limits.maxBootstrapSize)
        }
        let tree: LayerTree = try LayerTree(image, headers: headers, devices: devices)
        return try BootstrapWriter.write(tree.fileTree(), devices: devices.map { .init(size: 0, tag: $0.hex) })
    }
}
