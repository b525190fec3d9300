import ChunkCore
import ImageFormat
import Zstandard

// Readers of the zstd-compressed metadata of a layer. They block while they decompress.

extension LayerTree {
    /// Applies the headers of the next layer. `device` is 0 for a layer without file data.
    package mutating func add(compressedHeaders headers: [UInt8], device: UInt16) throws {
        begin(device: device)
        var parser: TarParser = TarParser()
        var decompressor: StreamDecompressor = try StreamDecompressor(limit: Limits.maxLayerHeaders)
        try headers.withUnsafeBytes { raw in
            try decompressor.feed(raw) { piece throws(LayerError) in
                try parser.read(headers: piece) { entry throws(LayerError) in try apply(entry) }
            }
        }
        try parser.checkEnd()
    }
}

extension LayerData {
    package init(compressedHeaders headers: [UInt8]) throws {
        self.init()
        var decompressor: StreamDecompressor = try StreamDecompressor(limit: Limits.maxLayerHeaders)
        try headers.withUnsafeBytes { raw in
            try decompressor.feed(raw) { piece throws(LayerError) in try read(headers: piece) }
        }
    }
}

extension LayerPaths {
    package init(compressedHeaders headers: [UInt8]) throws {
        self.init()
        var decompressor = try StreamDecompressor(limit: Limits.maxLayerHeaders)
        try headers.withUnsafeBytes { raw in
            try decompressor.feed(raw) { piece throws(LayerError) in try read(headers: piece) }
        }
    }
}

extension GzipCheckpoints {
    /// Decompresses the window of a checkpoint: the bytes of the archive that a decoder needs to start there.
    package static func window(from stored: [UInt8]) throws -> [UInt8] {
        guard !stored.isEmpty else { return [] }
        var decompressor: StreamDecompressor = try StreamDecompressor(limit: UInt64(maxWindow))
        var window: [UInt8] = []
        try stored.withUnsafeBytes { try decompressor.feed($0) { window.append(contentsOf: $0) } }
        return window
    }
}
