import ChunkCore
import ImageFormat
import Integrity
import OCISpec

extension LayerTree {
    /// Merges an image's tar layers, and then a model's files. This blocks.
    /// - Parameters:
    ///   - headers: the compressed metadata of each tar layer, by its diff ID.
    ///   - devices: the layers that have a device, in the order of the devices.
    package init(_ image: OCIImage, headers: [Digest: [UInt8]], devices: [Digest]) throws {
        self.init()
        for layer in image.layers where !layer.isFile {
            try add(compressedHeaders: headers[layer.diffID] ?? [], device: Self.device(layer.diffID, in: devices))
        }
        try add(filesOf: image, devices: devices)
    }

    mutating func add(filesOf image: OCIImage, devices: [Digest]) throws(LayerError) {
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
        of image: OCIImage, devices: [Digest], read: (_ part: Descriptor, _ limit: Int) async throws -> [UInt8]
    ) async throws -> [UInt8]? {
        var headers: [Digest: [UInt8]] = [:]
        for layer in image.layers where !layer.isFile {
            guard let parts = layers[layer.diffID] else { return nil }
            headers[layer.diffID] = try await read(parts.headers, Limits.maxBootstrapSize)
        }
        let tree: LayerTree = try LayerTree(image, headers: headers, devices: devices)
        return try BootstrapWriter.write(tree.fileTree(), devices: devices.map { .init(size: 0, tag: $0.hex) })
    }
}
