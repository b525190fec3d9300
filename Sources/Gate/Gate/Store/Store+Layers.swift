import ChunkModel
import Glibc
import ImageFormat
import Integrity
import LinuxSystem
import Synchronization
import Zstandard

// Layers of ordinary images: `layers/ARCHIVE/{headers.zst,index,sum}` has what the gate knows of a layer besides its file
// data, which is a blob like any other. `index` is the digest of the blob's chunk index, or empty.
extension Store {
    private func layerDirectory(_ layer: Digest) -> String { "\(root)/layers/\(layer.hex)" }

    /// Begins to write a layer. Throws EEXIST when the gate has it.
    package func beginLayer(_ layer: Digest) throws(StoreError) -> LayerDraft {
        if (try? self.layer(layer)) != nil {
            throw StoreError(.busy, "layer \(layer) is already on this node", errno: EEXIST)
        }
        return try LayerDraft(layer, path: "\(root)/layers/.new-\(layer.hex)")
    }

    /// Puts a complete layer in its place. Its blob, if it has data, is complete in memory, and not yet durable.
    package func finish(_ draft: LayerDraft) throws(StoreError) -> Blob? {
        let index = try draft.finish()
        let temporary = "\(root)/layers/.new-\(draft.layer.hex)"
        var key: ResidencyMap.Key?
        if index.count > 0 {
            let sizes = ContentChunker.Parameters.standard
            let file = index.caibx(sizes: (min: sizes.min, average: sizes.average, max: sizes.max))
            key = ResidencyMap.Key(blob: draft.layer, index: SHA256.hash(file))
            try attempt("add layer \(draft.layer)") { () throws(SystemError) in
                try Self.writeNew(temporary + "/index.caibx", file)
            }
        }
        var blob: Blob?
        if let key { blob = try addComplete(key, index, from: temporary) }
        try attempt("add layer \(draft.layer)") { () throws(SystemError) in
            // These are left when the layer has no data, or another image has brought its blob.
            for name in ["data", "index.caibx"] { unlink("\(temporary)/\(name)") }
            try Self.writeNew(temporary + "/index", Array((key?.index.hex ?? "").utf8))
            try placeLayer(draft.layer, from: temporary)
        }
        return blob
    }

    /// Puts a layer's directory in its place. Its files are not synced, so a power cut may leave them torn or empty.
    /// Their digest beside them tells.
    func placeLayer(_ layer: Digest, from temporary: String) throws(SystemError) {
        try Self.writeNew(temporary + "/sum", Array(try Self.sum(of: temporary).hex.utf8))
        let path = layerDirectory(layer)
        try Directory.removeFlat(path)
        try Directory.rename(temporary, to: path)
        unwrittenMarks.withLock { _ = $0.remove(falseMark(layer)) }
    }

    private static func contents(_ path: String) throws(SystemError) -> [UInt8] {
        try File(path: path, flags: O_RDONLY | O_NOFOLLOW).contents(limit: Limits.maxBootstrapSize)
    }

    private static func sum(of directory: String) throws(SystemError) -> Digest {
        var sum = SHA256()
        for name in ["index", "headers.zst"] {
            let bytes = try contents("\(directory)/\(name)")
            bytes.withUnsafeBytes { sum.update($0) }
        }
        return sum.finalize()
    }

    /// Whether a layer's files are as they were written. Earlier releases wrote no sum.
    private func isWhole(_ layer: Digest) throws(SystemError) -> Bool {
        let directory = layerDirectory(layer)
        guard Directory.exists(directory + "/sum") else {
            return try File(path: directory + "/headers.zst", flags: O_RDONLY | O_NOFOLLOW).size() > 0
        }
        return Array(try Self.sum(of: directory).hex.utf8) == (try Self.contents(directory + "/sum"))
    }

    /// A layer's record; `.notFound` when the layer is not here, or damaged, so that it has to be brought again.
    package func layer(_ layer: Digest) throws(StoreError) -> OrdinaryParts.Layer {
        guard try attempt("layer \(layer)", { () throws(SystemError) in try isWhole(layer) }) else {
            throw StoreError(.notFound, "the metadata of layer \(layer) is damaged", errno: ENOENT)
        }
        guard let index = try indexDigest(of: layer) else { return .init(archive: layer, index: nil) }
        do throws(StoreError) { _ = try blob(.init(blob: layer, index: index)) } catch {
            guard error.isDamage else { throw error }
            throw StoreError(.notFound, "the data of layer \(layer) is not on this node: \(error)", errno: ENOENT)
        }
        return .init(archive: layer, index: index)
    }

    /// The digest of a layer's chunk index; nil for a layer without data.
    func indexDigest(of layer: Digest) throws(StoreError) -> Digest? {
        let bytes = try attempt("layer \(layer)") { () throws(SystemError) in
            try File(path: layerDirectory(layer) + "/index", flags: O_RDONLY | O_NOFOLLOW).contents(limit: 64)
        }
        let index = Digest(hex: String(decoding: bytes, as: UTF8.self))
        guard index != nil || bytes.isEmpty else {
            throw StoreError(.digestMismatch, "layer \(layer) is damaged", errno: EIO)
        }
        return index
    }

    /// The headers of a layer, as they are on disk.
    package func headers(of layer: Digest) throws(StoreError) -> File {
        _ = try self.layer(layer)
        return try attempt("layer \(layer)") { () throws(SystemError) in
            try File(path: layerDirectory(layer) + "/headers.zst", flags: O_RDONLY | O_NOFOLLOW)
        }
    }

    /// The chunk index of a layer's blob.
    package func index(of layer: OrdinaryParts.Layer) throws(StoreError) -> File? {
        guard let index = layer.index else { return nil }
        let path = blobDirectory(.init(blob: layer.archive, index: index)) + "/index.caibx"
        return try attempt("layer \(layer.archive)") { () throws(SystemError) in try File(path: path, flags: O_RDONLY) }
    }

    /// Applies a layer's entries to a tree.
    package func apply(_ layer: Digest, to tree: inout LayerTree) throws(StoreError) {
        try eachEntry(of: layer) { entry throws(LayerError) in try tree.apply(entry) }
    }

    func eachEntry(
        of layer: Digest, in directory: String? = nil, _ take: (LayerEntry) throws(LayerError) -> Void
    ) throws(StoreError) {
        var parser = TarParser()
        do {
            try eachHeader(of: layer, in: directory) { piece in
                try parser.read(headers: piece) { entry throws(LayerError) in try take(entry) }
            }
            try parser.checkEnd()
        } catch let error as StoreError { throw error } catch let error as LayerError {
            throw StoreError(.invalidLayer, "layer \(layer): \(error.message)", errno: EINVAL)
        } catch { throw StoreError(.digestMismatch, "layer \(layer): \(error)", errno: EIO) }
    }

    /// Decompresses the headers of a layer. `directory` has them while the layer is not in its place.
    func eachHeader(of layer: Digest, in directory: String? = nil, _ take: (UnsafeRawBufferPointer) throws -> Void)
        throws
    {
        let bytes = try attempt("layer \(layer)") { () throws(SystemError) in
            try Self.contents((directory ?? layerDirectory(layer)) + "/headers.zst")
        }
        var decompressor = try StreamDecompressor(limit: Limits.maxLayerHeaders)
        try bytes.withUnsafeBytes { raw in try decompressor.feed(raw) { piece in try take(piece) } }
    }

    /// Removes what is known of layers that no image names. `kept` are layers that are about to be used.
    func removeUnnamedLayers(_ named: Set<Digest>) throws(StoreError) {
        let names = try attempt("list layers") { () throws(SystemError) in try Directory.names(root + "/layers") }
        for name in names {
            guard let layer = Digest(hex: name), !named.contains(layer) else { continue }
            try attempt("remove layer \(layer)") { () throws(SystemError) in
                try Directory.removeFlat(layerDirectory(layer))
            }
        }
    }

    // MARK: - Images

    /// Adds an ordinary image whose layers are here. `bootstrap` was made of them.
    package func addOrdinary(_ parts: OrdinaryParts, manifest: [UInt8], bootstrap: [UInt8]) throws(StoreError)
        -> StoredImage
    {
        try addImage(parts.manifest, manifest: manifest) { directory throws(StoreError) in
            try attempt("add image \(parts.manifest)") { () throws(SystemError) in
                try Self.writeNew(directory + "/bootstrap.erofs", bootstrap)
            }
            try Self.write(parts, in: directory)
        }
    }

    static func write(_ parts: OrdinaryParts, in directory: String) throws(StoreError) {
        try attempt("add image \(parts.manifest)") { () throws(SystemError) in
            try writeNew(directory + "/parts", parts.encoded())
        }
    }

    /// The record of an ordinary image; nil for an image of chunkd's own.
    package func ordinaryParts(of digest: Digest) throws(StoreError) -> OrdinaryParts? {
        try parts(of: digest).flatMap { $0.isOfBuiltImage ? nil : $0 }
    }

    /// The record of an image whose manifest does not name its blobs; nil for any other.
    func parts(of digest: Digest) throws(StoreError) -> OrdinaryParts? {
        let path = imageDirectory(digest) + "/parts"
        guard Directory.exists(path) else { return nil }
        let bytes = try attempt("read the layers of image \(digest)") { () throws(SystemError) in
            try File(path: path, flags: O_RDONLY | O_NOFOLLOW).contents(limit: 128 << 10)
        }
        guard let parts = OrdinaryParts(decoding: bytes), parts.manifest == digest else {
            throw StoreError(.digestMismatch, "the record of image \(digest) is damaged", errno: EIO)
        }
        return parts
    }
}
