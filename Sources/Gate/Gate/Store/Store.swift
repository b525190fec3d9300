import ChunkModel
import Glibc
import LinuxSystem

/// The parts of the gate's directory, each built on those before it, and the removals that concern them all.
struct Store {
    let directory: StoreDirectory
    let records: ImageRecords
    let live: LiveImages
    let trust: LayerTrust
    let blobs: BlobStore
    let layers: LayerStore
    let images: ImageStore

    init(
        root: String, kept: [String: File], needsMarks: Bool = true,
        hasTree: @escaping @Sendable (Digest) -> Bool = { _ in false }, keep: @escaping BlobStore.Keep
    ) throws(StoreError) {
        directory = StoreDirectory(root: root)
        try directory.prepare(needsMarks: needsMarks)
        records = ImageRecords(directory)
        live = LiveImages(records: records, needsMarks: needsMarks, hasTree: hasTree)
        trust = LayerTrust(directory)
        blobs = BlobStore(directory, trust: trust, live: live, kept: kept, keep: keep)
        layers = LayerStore(directory: directory, trust: trust, blobs: blobs)
        images = ImageStore(records: records, blobs: blobs)
    }

    /// Directories of the blobs that an image names. All blobs when its manifest cannot be read.
    func blobDirectories(of digest: Digest) throws(StoreError) -> [String] {
        if let named = try? records.manifestDigests(of: digest).blobs { return named.map(StoreDirectory.name) }
        return try directory.names(of: "blobs")
    }

    /// Removes every blob and layer that no image names, and leftovers of interrupted removals and pulls. Removes
    /// nothing and throws when the manifest of any image cannot be read: that image may need any blob.
    ///
    /// - Parameter kept: layers whose image is about to be opened. False ones are not kept.
    func removeUnnamedBlobs(
        kept: Set<Digest> = []
    ) throws(StoreError) -> (blobs: [RemovedBlob], bytes: UInt64) {
        var needed: Set<String> = []
        var layers = kept.filter { !trust.isFalse($0) }
        for layer in layers {
            guard let index = (try? self.layers.layer(layer))?.index else { continue }
            needed.insert(StoreDirectory.name(.init(blob: layer, index: index)))
        }
        for digest in try directory.imageDigests() {
            do throws(StoreError) {
                for key in try records.manifestDigests(of: digest).blobs { needed.insert(StoreDirectory.name(key)) }
                for layer in try records.ordinaryParts(of: digest)?.layers ?? [] { layers.insert(layer.archive) }
            } catch {
                throw StoreError(
                    error.code, "no blob is removed while image \(digest) cannot be read: \(error.message)",
                    errno: error.errno)
            }
        }
        for layer in try directory.names(of: "layers").compactMap({ Digest(hex: $0) }) where !layers.contains(layer) {
            try attempt("remove layer \(layer)") { () throws(SystemError) in
                try Directory.removeFlat(directory.layer(layer).path)
            }
        }
        var removed: [RemovedBlob] = []
        var bytes: UInt64 = 0
        for name in try directory.names(of: "blobs") where !needed.contains(name) {
            bytes += try StoreFiles.removeDirectory("\(directory.root)/blobs/\(name)")
            removed.append(blobs.forget(name))
        }
        return (removed, bytes)
    }

    /// Removes images that a power cut tore, which can happen because not all files of an image are synced. They could
    /// never be mounted again. Returns them with the reason. An image that the disk fails to read stays.
    func removeTornImages() throws(StoreError) -> [(Digest, String)] {
        var removed: [(Digest, String)] = []
        for digest in try directory.imageDigests() {
            do throws(StoreError) {
                _ = try records.manifestDigests(of: digest)
                _ = try records.bootstrap(of: digest)
            } catch {
                guard error.code == .digestMismatch || error.errno == ENOENT, !live.isAlive(digest) else { continue }
                records.forgetBootstrap(digest)
                _ = try StoreFiles.removeDirectory(directory.image(digest))
                removed.append((digest, error.message))
            }
        }
        return removed
    }
}
