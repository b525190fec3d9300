import ChunkCore
import Glibc
import ImageFormat
import Integrity
import LinuxSystem

/// Adds and opens the layers of OCI images.
struct LayerStore {
    let directory: StoreDirectory
    let trust: LayerTrust
    let blobs: BlobStore
    let bootstraps = EarlyBootstraps()

    /// False for a layer that is missing or damaged. Throws if that cannot be found out.
    func contains(_ layer: Digest) throws(StoreError) -> Bool {
        do throws(StoreError) { _ = try self.layer(layer) } catch {
            guard error.isDamage else { throw error }
            return false
        }
        return true
    }

    /// False also for an unreadable layer, which a verified download may replace.
    func isUsable(_ layer: Digest) -> Bool { tolerating("cannot read a stored layer") { try contains(layer) } ?? false }

    /// Begins to write a layer. Throws EEXIST when the gate has it.
    func begin(_ layer: Digest, hasher: BatchHasher = .fastest) throws(StoreError) -> LayerDraft {
        if isUsable(layer) {
            throw StoreError(.busy, "layer \(layer) is already on this node", errno: EEXIST)
        }
        return try LayerDraft(layer, path: directory.layer(layer).staged.path, hasher: hasher)
    }

    /// Begins to write a file. Throws EEXIST when the gate has it, unless `again`.
    func begin(_ file: FileContent, again: Bool) throws(StoreError) -> FileDraft {
        if !again, isUsable(file.layerID) {
            throw StoreError(.busy, "file \(file.digest) is already on this node", errno: EEXIST)
        }
        return try FileDraft(file, path: directory.layer(file.layerID).staged.path)
    }

    /// The blob of a layer; nil for a layer without data.
    func blob(of layer: Digest) throws(StoreError) -> Blob? {
        guard let index: Digest = try self.layer(layer).index else { return nil }
        return try blobs.blob(.init(blob: layer, index: index))
    }

    private static func indexFile(_ index: ChunkIndex) -> [UInt8] {
        let sizes = ContentChunker.Parameters.standard
        return index.caibx(sizes: (min: sizes.min, average: sizes.average, max: sizes.max))
    }

    /// Completes a finished draft's blob, if another image has brought it. That may copy gigabytes, so only opening the
    /// blob takes the turn.
    func completeBlob(from draft: any StagedDraft, _ index: ChunkIndex, turn: ImageTurn) {
        let key = ResidencyMap.Key(blob: draft.layer, index: SHA256.hash(Self.indexFile(index)))
        guard Directory.exists(directory.blob(key)) else { return }
        // `add` tries again, and handles the error.
        guard let blob: Blob = try? turn.withLock({ _ throws(StoreError) in try blobs.blob(key) }) else { return }
        try? BlobStore.complete(blob, index, from: directory.layer(draft.layer).staged.path + "/data")
    }

    /// Writes the rest of a finished draft's files, which hashes its headers. Returns the key of its blob, if it has data.
    func stage(_ draft: any StagedDraft, _ index: ChunkIndex) throws(StoreError) -> ResidencyMap.Key? {
        let staged: LayerFiles = directory.layer(draft.layer).staged
        let file: [UInt8] = Self.indexFile(index)
        let key: ResidencyMap.Key? = index.count > 0 ? .init(blob: draft.layer, index: SHA256.hash(file)) : nil
        try attempt("add layer \(draft.layer)") { () throws(SystemError) in
            try StoreFiles.writeNew(staged.path + "/index.caibx", file)
            try staged.finish(index: key?.index)
        }
        return key
    }

    /// Puts a staged draft in its place. Its blob, if it has data, is complete in memory, and not yet durable.
    func add(_ draft: any StagedDraft, _ index: ChunkIndex, as key: ResidencyMap.Key?) throws(StoreError) -> Blob? {
        defer { withExtendedLifetime(draft) {} }
        let temporary: String = directory.layer(draft.layer).staged.path
        let blob: Blob? = try key.map { key throws(StoreError) in try blobs.addComplete(key, index, from: temporary) }
        // These are left when the layer has no data, or another image has brought its blob.
        for name in ["data", "index.caibx"] { unlink("\(temporary)/\(name)") }
        try placeLayer(draft.layer, draft.tree, dataSize: blob?.boundaries.rawSize)
        if index.file != nil { blob?.noteProven() }
        return blob
    }

    /// Adds a layer without its data. `attestation` was checked, and `indexer` has signed it. Returns false, and
    /// adds nothing, when the layer has no data and its headers are not its archive.
    /// - Parameters:
    ///   - dropDraft: called before the layer's staged directory is replaced.
    ///   - exclusively: runs the last step, which must not overlap a removal. The headers are checked before it.
    func addAttested(
        _ attestation: LayerAttestation, by indexer: String, headers: File, index: File?, dropDraft: () -> Void,
        exclusively: (() throws(StoreError) -> Void) throws(StoreError) -> Void
    ) throws(StoreError) -> Bool {
        try Self.checkKind(of: attestation, index)
        guard attestation.index == nil || index != nil else {
            throw StoreError(.manifestMismatch, "layer \(attestation.diffID) has no chunk index", errno: EINVAL)
        }
        dropDraft()
        let files: LayerFiles = directory.layer(attestation.diffID)
        let temporary: String = files.staged.path
        // Once it is in its place there is nothing to remove. What stays otherwise goes at the next start.
        defer { try? Directory.removeFlat(temporary) }
        try attempt("add layer \(attestation.diffID)") { () throws(SystemError) in
            _ = try StoreFiles.stage(files.path)
            if attestation.index != nil {
                try StoreFiles.writeNew(temporary + "/voucher", Array(indexer.utf8))
                try StoreFiles.writeNew(temporary + "/key", Array((attestation.keyID?.hex ?? "").utf8))
            }
        }
        var tree: ArrivingTree?
        if attestation.isOfFile {
            try attempt("add layer \(attestation.diffID)") { () throws(SystemError) in
                try StoreFiles.writeNew(temporary + "/headers.zst", [])
            }
        } else {
            try StoreFiles.copyChecked(
                headers, to: temporary + "/headers.zst", limit: Limits.maxBootstrapSize, digest: attestation.headers)
            if attestation.index == nil, try !files.staged.headersAreWholeArchive() { return false }
            // Headers that cannot be read would be in the way of the archive itself.
            tree = ArrivingTree()
            try files.staged.eachEntry { tree?.add($0) }
        }
        try attempt("add layer \(attestation.diffID)") { () throws(SystemError) in
            try files.staged.finish(index: attestation.index)
        }
        try exclusively { () throws(StoreError) in
            var size: UInt64?
            if let digest: Digest = attestation.index, let index {
                size = try blobs.addBlob(.init(blob: attestation.diffID, index: digest), index: index)
            }
            try placeLayer(attestation.diffID, tree, dataSize: size)
        }
        return true
    }

    /// Requires that a file has a chained index which ends in its digest and size, and that an archive has none.
    private static func checkKind(of attestation: LayerAttestation, _ index: File?) throws(StoreError) {
        var file: FileContent?
        if let index, let digest: Digest = attestation.index {
            file = try Blob.decodeIndex(index, expecting: digest).file
        }
        guard file?.layerID == (attestation.isOfFile ? attestation.diffID : nil) else {
            throw StoreError(.invalidIndex, "the index does not describe layer \(attestation.diffID)", errno: EINVAL)
        }
    }

    /// - Parameter dataSize: nil for a layer without data.
    private func placeLayer(_ layer: Digest, _ tree: ArrivingTree?, dataSize: UInt64?) throws(StoreError) {
        // A build that opens the new headers must not get the tree of the old ones.
        bootstraps.forget(layer)
        try attempt("add layer \(layer)") { () throws(SystemError) in try StoreFiles.commit(directory.layer(layer).path)
        }
        trust.noteReplaced(layer)
        if let tree {
            bootstraps.add(tree, of: layer, devices: dataSize.map { [.init(size: $0, tag: layer.hex)] } ?? [])
        }
    }

    /// A layer's record; `.notFound` when the layer is not here, or damaged, so that it has to be brought again.
    func layer(_ layer: Digest, known: FileDigests = FileDigests()) throws(StoreError) -> OCIImageRecord.Layer {
        let files: LayerFiles = directory.layer(layer)
        guard try attempt("layer \(layer)", { () throws(SystemError) in try files.isWhole(known: known) }) else {
            throw StoreError(.notFound, "the metadata of layer \(layer) is damaged", errno: ENOENT)
        }
        guard let index = try files.indexDigest() else { return .init(diffID: layer, index: nil) }
        do throws(StoreError) { _ = try blobs.blob(.init(blob: layer, index: index)) } catch {
            guard error.isDamage else { throw error }
            throw StoreError(.notFound, "the data of layer \(layer) is not on this node: \(error)", errno: ENOENT)
        }
        return .init(diffID: layer, index: index)
    }

    /// The headers of a layer, as they are on disk.
    func headers(of layer: Digest) throws(StoreError) -> File {
        _ = try self.layer(layer)
        return try attempt("layer \(layer)") { () throws(SystemError) in
            try File(path: directory.layer(layer).path + "/headers.zst", flags: O_RDONLY | O_NOFOLLOW)
        }
    }

    /// The chunk index of a layer's blob.
    func index(of layer: OCIImageRecord.Layer) throws(StoreError) -> File? {
        guard let index = layer.index else { return nil }
        let path = directory.blob(.init(blob: layer.diffID, index: index)) + "/index.caibx"
        return try attempt("layer \(layer.diffID)") { () throws(SystemError) in try File(path: path, flags: O_RDONLY) }
    }

    /// Checks a complete blob against its layer's digest. If it is right, the layer needs no indexer's word any more.
    func prove(_ blob: Blob) throws(StoreError) -> Bool {
        let layer = blob.key.blob
        // Headers that the disk has damaged say nothing about the indexer.
        guard try self.layer(layer).index == blob.key.index else {
            throw StoreError(.manifestMismatch, "layer \(layer) does not match this blob", errno: EINVAL)
        }
        // The verified chunks of a file form one SHA-256 computation that ends in its digest.
        if blob.file?.layerID != layer, try !directory.layer(layer).matches(blob) { return false }
        trust.noteProven(layer)
        blob.noteProven()
        return true
    }
}
