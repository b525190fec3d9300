import ChunkCore
import ImageFormat
import Integrity
import OCISpec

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

    /// Packs a directory's tree into files whose names begin with `path`. Data that `earlier` blobs contain is not
    /// stored again.
    init(
        _ source: DirectoryTree, reusing earlier: [PackedBlob], _ packer: BlobPacker, to path: String,
        _ cancellation: Cancellation, _ progress: @Sendable (BuildProgress) -> Void
    ) throws {
        let data = source.data
        let split: BlobSplit = try BlobSplit(source.tree, size: data.size, limit: packer.options.maxBlobSize)
        func cut(_ range: Range<UInt64>, _ phase: BuildProgress.Phase, _ add: BlobPacker.Add) throws {
            try data.cut(
                range, packer.options.chunking, cancellation, { progress(.init(phase, $0, of: data.size)) }, add)
        }
        var blobs: [PackedBlob] = []
        func pack(_ feed: (BlobPacker.Add) throws -> Void) throws {
            guard let blob = try packer.pack(to: "\(path)-\(blobs.count)", feed) else { return }
            // Only a sparse file of hundreds of GiB has parts that exceed a small limit.
            guard blob.description.descriptor.size <= split.storedLimit else {
                throw ImageBuildError(
                    .limitExceeded,
                    "a part of a file needs a blob of \(blob.description.descriptor.size) bytes: raise --max-blob-size")
            }
            blobs.append(blob)
        }
        if data.size > 0, !earlier.isEmpty {
            let index = try packer.index { add in
                for range in split.ranges { try cut(range, .compare, add) }
            }
            let plan = try ReusePlan(
                index, parts: ReusePlan.parts(of: source.tree), earlier: earlier.map(\.index), split: split)
            if !plan.kept.isEmpty {
                let sizes: [UInt64] = plan.fresh.map { $0.reduce(0) { $0 + UInt64($1.count) } }
                let total: UInt64 = sizes.reduce(0, +)
                blobs = plan.kept.map { earlier[$0] }
                for (number, chunks) in plan.fresh.enumerated() {
                    let done: UInt64 = sizes[..<number].reduce(0, +)
                    try pack {
                        try data.read(chunks, cancellation, { progress(.init(.pack, done + $0, of: total)) }, $0)
                    }
                }
                try self.init(plan.placed(source.tree), distinctOf: blobs)
                return
            }
        }
        for range in split.ranges { try pack { try cut(range, .pack, $0) } }
        try self.init(split.placed(source.tree), distinctOf: blobs)
    }

    /// Lists equal blobs once, as a manifest must.
    private init(_ tree: FileTree, distinctOf blobs: [PackedBlob]) throws {
        var distinct: [PackedBlob] = []
        let devices: [UInt16] = blobs.map { blob in
            if let known = distinct.firstIndex(where: { $0.rawDigest == blob.rawDigest }) { return UInt16(known + 1) }
            distinct.append(blob)
            return UInt16(distinct.count)
        }
        var tree: FileTree = tree
        if distinct.count < blobs.count { tree.renumberDevices { devices[Int($0) - 1] } }
        try self.init(tree, distinct)
    }
}
