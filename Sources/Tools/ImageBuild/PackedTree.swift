internal import ChunkModel
internal import ErofsFormat
internal import Integrity
internal import OCISpec

/// One device of an image, with all that the manifest says about it.
struct PackedBlob: Sendable {
    var description: ChunkdImage.Blob
    /// Digest of the raw device.
    let rawDigest: Digest
    let index: ChunkIndex
    /// The chunk index as a `.caibx` file.
    let indexFile: [UInt8]
    /// The stored blob; nil when the destination has it.
    let path: String?
}

/// A tree as an image stores it: bootstrap and devices.
struct PackedTree: Sendable {
    let bootstrap: [UInt8]
    let bootstrapDigest: Digest
    /// The devices, in their order.
    let blobs: [PackedBlob]
    let summary: BootstrapSummary

    /// Writes the bootstrap. Its UUID is derived from its content and its blobs' content. For overlayfs, two mounts of
    /// one image are then the same volume, and two different images never are.
    init(_ tree: FileTree, _ blobs: [PackedBlob]) throws {
        var image = try BootstrapWriter.write(
            tree, devices: blobs.map { .init(size: $0.description.rawSize, tag: $0.rawDigest.hex) })
        var hasher = SHA256()
        image.withUnsafeBytes { hasher.update($0) }
        for blob in blobs { blob.rawDigest.rawBytes.withUnsafeBytes { hasher.update($0) } }
        var uuid = Array(hasher.finalize().rawBytes.prefix(16))
        uuid[6] = uuid[6] & 0x0F | 0x80  // version 8 (RFC 9562 section 5.8): a format of our own
        uuid[8] = uuid[8] & 0x3F | 0x80
        try BootstrapWriter.setUUID(uuid, &image)
        // Every node checks this too.
        summary = try image.withUnsafeBytes {
            try BootstrapValidator.validate($0, devices: blobs.map(\.description.rawSize))
        }
        bootstrapDigest = SHA256.hash(image)
        bootstrap = image
        self.blobs = blobs
    }

    /// Packs a directory's tree. Data that `earlier` blobs contain is not stored again.
    init(
        _ source: DirectoryTree, reusing earlier: [PackedBlob], _ packer: BlobPacker, to path: String,
        _ cancellation: Cancellation, _ progress: @Sendable (BuildProgress) -> Void
    ) throws {
        let data = source.data
        func cut(_ phase: BuildProgress.Phase, _ add: BlobPacker.Add) throws {
            try data.cut(packer.options.chunking, cancellation, { progress(.init(phase, $0, of: data.size)) }, add)
        }
        if data.size > 0, !earlier.isEmpty {
            let index = try packer.index { try cut(.compare, $0) }
            let plan = try ReusePlan(index, parts: ReusePlan.parts(of: source.tree), earlier: earlier.map(\.index))
            if !plan.kept.isEmpty {
                let size = plan.fresh.reduce(0) { $0 + UInt64($1.count) }
                let new = try packer.pack(to: path) { add in
                    try data.read(plan.fresh, cancellation, { progress(.init(.pack, $0, of: size)) }, add)
                }
                try self.init(plan.placed(source.tree), plan.kept.map { earlier[$0] } + (new.map { [$0] } ?? []))
                return
            }
        }
        let blob = data.size == 0 ? nil : try packer.pack(to: path) { try cut(.pack, $0) }
        try self.init(source.tree, blob.map { [$0] } ?? [])
    }
}
