import ChunkCore
import Concurrency
import ImageBuild
import ImageFormat
import Integrity
import LazyIndex
import LinuxSystem
import OCISpec

/// Opens a Hub model or an artifact. Its manifest lists its files, so only tar layers need a download or a lazy index
/// before the tree is known.
struct ModelOpener: Sendable {
    let location: ImageDestination
    let reader: any ImageReader
    let index: IndexFinder.Found?
    let authorities: AttestationAuthorities
    let downloads: TemporaryDownloads

    func open(_ model: OCIImage, digest: Digest) async throws -> ImageFiles {
        var devices: [(diffID: Digest, size: UInt64, device: any ImageDevice)] = []
        var headers: [Digest: [UInt8]] = [:]
        for layer in model.layers where headers[layer.diffID] == nil {
            if let file = layer.file {
                let path: String = model.files?.files.first { $0.content == file }?.path ?? ""
                let device: FileDevice = FileDevice(
                    file: file, name: "\(path.debugDescription) of \(location)", source: source(of: layer),
                    trustedIndex: { try await chunkIndex(of: layer) },
                    downloads: downloads)
                devices.append((layer.diffID, file.size, device))
                continue
            }
            let (metadata, device): ([UInt8], LayerDevice?) = try await archive(layer)
            headers[layer.diffID] = metadata
            if let device { devices.append((layer.diffID, device.index.rawSize, device)) }
        }
        let (order, sizes): ([Digest], [UInt64]) = (devices.map(\.diffID), devices.map(\.size))
        let tree: BootstrapTree = try await downloads.work.run { [headers] in
            try ImageBuildError.wrapping(.invalidImage, "\(location): the files cannot be merged") {
                let tree: FileTree = try LayerTree(model, headers: headers, devices: order).fileTree()
                return try BootstrapTree(
                    try BootstrapWriter.write(tree, devices: sizes.map { .init(size: $0) }), devices: sizes)
            }
        }
        return ImageFiles(location.description, digest, tree, blobs: devices.map(\.device), work: downloads.work)
    }

    private func source(of layer: OCIImage.Layer) -> FileDownload.Source {
        { range, bypassingCaches in
            if let inline = layer.inline { return inline }
            return try await reader.part(layer.descriptor, range, bypassingCaches: bypassingCaches)
        }
    }

    /// A part of a layer's lazy index; nil unless a trusted indexer has signed it.
    private func part(_ kind: LazyIndex.Kind, of layer: OCIImage.Layer) async throws -> [UInt8]? {
        guard let index, let parts = index.index.layers[layer.diffID], let part = parts[kind],
            let attestation = try await parts.attestation(for: layer.diffID, read: index.read),
            authorities.signer(of: attestation) != nil
        else { return nil }
        return try await index.read(part, kind.limit)
    }

    private func chunkIndex(of layer: OCIImage.Layer) async throws -> ChunkIndex? {
        try await part(.chunks, of: layer).map { try ChunkIndex(caibx: $0) }
    }

    /// The tar metadata of a layer, and its device if it has data.
    private func archive(_ layer: OCIImage.Layer) async throws -> ([UInt8], LayerDevice?) {
        let work: WorkQueue = downloads.work
        if let headers = try await part(.headers, of: layer) {
            guard let chunks = try await chunkIndex(of: layer) else { return (headers, nil) }
            let device: LayerDevice = LayerDevice(
                layer: layer, index: chunks, headers: headers,
                checkpoints: { try await part(.checkpoints, of: layer) ?? [] },
                source: source(of: layer), work: work)
            return (headers, device)
        }
        Console.note(
            "chunkctl: tar layer \(layer.descriptor.digest.short) (\(Table.bytes(layer.descriptor.size))) "
                + "is downloaded in full first: it has no trusted lazy index")
        let blob: FileContent = FileContent(digest: layer.descriptor.digest, size: layer.descriptor.size)
        let name: String = "layer \(blob.digest) of \(location)"
        let copy: File = try await downloads.download(blob, named: name, from: source(of: layer)).0
        let parts: LayerParts = try await work.run {
            try ImageBuildError.wrapping(.corruptSource, name) {
                try LayerParts(layer, copy) { _ in }
            }
        }
        guard let chunks = parts.chunks else { return (parts.headers, nil) }
        let device: LayerDevice = LayerDevice(
            layer: layer, index: try ChunkIndex(caibx: chunks), headers: parts.headers,
            checkpoints: { parts.checkpoints ?? [] },
            source: downloads.source(copy), work: work)
        return (parts.headers, device)
    }
}
