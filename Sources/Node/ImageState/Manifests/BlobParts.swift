import Catalogue
import ChunkCore
import ControlAPI
import FetchScheduling
import Fetching
import ImageFormat
import LazyIndex
import OCISpec

/// One blob with everything that is needed to fetch its chunks.
package struct BlobParts: Sendable {
    package let key: BlobKey
    package let indexBytes: [UInt8]
    package let description: BlobDescription

    /// Whether it is a file of a model.
    package var isFile: Bool { description.layout.index.file != nil }

    /// Checks that index, seek table and manifest belong together.
    package init(
        _ blob: ChunkdImage.Blob, key: BlobKey, of manifest: ResolvedManifest, index bytes: [UInt8], seek: [UInt8]?
    ) throws(AgentError) {
        let digest = blob.descriptor.digest
        do {
            let index = try ChunkIndex(caibx: bytes)
            guard index.file == nil else {
                throw AgentError(.image, "blob \(digest) has the chunk index of a model's file")
            }
            guard index.rawSize == blob.rawSize else {
                throw AgentError(
                    .image, "chunk index of blob \(digest) describes \(index.rawSize) bytes, expected \(blob.rawSize)")
            }
            let layout: BlobLayout?
            if let seek {
                let table = try SeekTable(decoding: seek)
                try table.check(against: index, blobSize: blob.descriptor.size)
                layout = BlobLayout(index, frameSizes: table.frames.lazy.map(\.storedSize))
            } else {
                layout = BlobLayout(raw: index)
            }
            guard let layout else { throw AgentError(.image, "seek table of blob \(digest) does not match its index") }
            self.key = key
            indexBytes = bytes
            description = BlobDescription(
                layout: layout, origins: manifest.origins, stored: blob.descriptor, form: .chunks(blob.compression),
                manifest: manifest.digest)
        } catch let error as AgentError { throw error } catch {
            throw AgentError(.image, "blob \(digest): \(error)")
        }
    }

    /// The parts of a layer of an OCI image. Without checkpoints, a chunk is reached only from the layer's beginning.
    package init(
        _ layer: OCIImage.Layer, _ known: ResolvedManifest.LayerIndex, _ checkpoints: GzipCheckpoints?,
        of manifest: ResolvedManifest
    ) throws(AgentError) {
        try layer.requireKind(of: known.index)
        key = BlobKey(blob: layer.diffID, index: known.digest)
        indexBytes = known.bytes
        if layer.isFile {
            description = BlobDescription(
                layout: BlobLayout(raw: known.index), origins: manifest.origins, stored: layer.descriptor,
                form: .chunks(.raw), manifest: manifest.digest)
            return
        }
        let count = known.index.count
        // zstd is entered at its beginning only. If reading stopped early, each further chunk would cost all before it.
        let checkpoints = layer.compression == .zstd ? nil : checkpoints
        func end(_ stop: UInt64) -> UInt64 { min(stop + LayerDecoder.lookahead, layer.descriptor.size) }
        let groups = (checkpoints?.checkpoints ?? []).enumerated().map { number, checkpoint in
            let next = checkpoints.flatMap {
                number + 1 < $0.checkpoints.count ? $0.checkpoints[number + 1].chunk : nil
            }
            let chunks = checkpoint.chunk..<max(checkpoint.chunk, next ?? count)
            let stored = checkpoint.firstByte..<max(checkpoint.firstByte, end(checkpoint.end))
            return BlobLayout.Group(
                chunks: chunks, stored: stored,
                stops: checkpoints?.stops(in: chunks).filter { stored.contains(end($0.stored)) }.map {
                    .init(chunk: $0.chunk, stored: end($0.stored))
                } ?? [])
        }
        let whole = BlobLayout.Group(chunks: 0..<count, stored: 0..<layer.descriptor.size)
        guard
            let layout = BlobLayout(known.index, archive: groups) ?? BlobLayout(known.index, archive: [whole])
        else { throw AgentError(.image, "layer \(layer.diffID) is empty but has file data") }
        description = BlobDescription(
            layout: layout, origins: manifest.origins, stored: layer.descriptor,
            form: .archive(layer.compression), manifest: manifest.digest)
    }

    /// Size in bytes of the seek table at the end of a compressed blob. It follows from the size of the chunk index,
    /// since the table has one entry per chunk.
    package static func seekTableSize(_ blob: ChunkdImage.Blob) throws(AgentError) -> Int {
        guard let count = ChunkIndex.count(inFileOf: blob.index.size),
            case let size = SeekTable.encodedSize(frames: count), UInt64(size) <= blob.descriptor.size
        else {
            throw AgentError(
                .image,
                "chunk index of blob \(blob.descriptor.digest) has \(blob.index.size) bytes, "
                    + "which is impossible for a blob of \(blob.descriptor.size) bytes")
        }
        return size
    }
}

extension OCIImage.Layer {
    /// Otherwise a model's file could be named as a tar layer, which needs no key.
    package func requireKind(of index: ChunkIndex) throws(AgentError) {
        guard index.file == file else {
            throw AgentError(.image, "layer \(diffID) is not of the kind that its manifest declares")
        }
    }
}
