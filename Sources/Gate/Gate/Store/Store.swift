import ChunkCore
import Glibc
import LinuxSystem
import Synchronization

/// The parts of the gate's directory, each built on those before it, and the removals that concern them all.
struct Store {
    let directory: StoreDirectory
    let records: ImageRecords
    let index: ImageReferences
    let live: LiveImages
    let trust: LayerTrust
    let blobs: BlobStore
    let layers: LayerStore
    let images: ImageStore
    let pulls: PullStore
    /// The images that stay when containerd removes them. Without a list, chunkd decides on each.
    let kept: ImageList
    let withheld: WithheldImages

    init(
        root: String, kept: [String: File], authorities: String = "", needsMarks: Bool = true,
        hasTree: @escaping @Sendable (Digest) -> Bool = { _ in false }, keep: @escaping BlobStore.Keep
    ) throws(StoreError) {
        directory = StoreDirectory(root: root)
        try directory.prepare(needsMarks: needsMarks)
        records = ImageRecords(directory)
        live = LiveImages(records: records, needsMarks: needsMarks, hasTree: hasTree)
        index = live.index
        trust = LayerTrust(directory, authorities: authorities)
        blobs = BlobStore(directory, trust: trust, live: live, kept: kept, keep: keep)
        layers = LayerStore(directory: directory, trust: trust, blobs: blobs)
        withheld = WithheldImages(directory)
        images = ImageStore(records: records, index: index, blobs: blobs, withheld: withheld)
        pulls = PullStore(directory)
        self.kept = ImageList(path: directory.root + "/kept")
    }

    /// The number of images that chunkd knows, or more.
    func imageCount() throws(StoreError) -> Int { try index.read(\.count) + pulls.table.withLock { $0.count } }

    /// The chain ID, if an image is the file system of one layer.
    func chain(of image: Digest) -> Digest? {
        tolerating("cannot list the images") { try index.read { $0.parts[image]?.chain } }
    }

    /// The stored images that are withheld.
    func withheldImages() throws(StoreError) -> Set<Digest> {
        Set(try directory.imageDigests().filter { withheld.contains($0) && chain(of: $0) == nil })
    }

    /// The digest by which users know an image. For the file system of a layer, that of an image with the layer.
    func name(of image: Digest) -> Digest {
        chain(of: image).flatMap { chain in pulls.table.withLock { $0.manifests(listing: chain).min() } } ?? image
    }

    /// Directories of the blobs that an image names. All blobs when its manifest cannot be read.
    func blobDirectories(of digest: Digest) throws(StoreError) -> [String] {
        if let named = tolerating("cannot load an image", { try records.manifestDigests(of: digest).blobs }) {
            return named.map(StoreDirectory.name)
        }
        return try directory.names(of: "blobs")
    }

    /// Removes every blob and layer that no image names, and leftovers of interrupted removals and pulls. Removes
    /// nothing and throws when the manifest of any image cannot be read: that image may need any blob.
    ///
    /// - Parameter kept: layers whose image is about to be opened. False ones are not kept.
    func removeUnnamedBlobs(
        kept: Set<Digest> = []
    ) throws(StoreError) -> (blobs: [RemovedBlob], bytes: UInt64) {
        index.invalidate()
        let layers: [Digest] = try directory.names(of: "layers").compactMap { Digest(hex: $0) }
        return try removeUnnamed(.init(blobs: try directory.names(of: "blobs"), layers: layers), kept: kept)
    }

    /// Like `removeUnnamedBlobs`, for only these blobs and layers, and the blobs of those layers.
    func removeUnnamed(
        _ parts: ImageReferences.Parts, kept: Set<Digest>
    ) throws(StoreError) -> (blobs: [RemovedBlob], bytes: UInt64) {
        if let (image, error) = try index.read({ $0.unreadable.first }) {
            throw StoreError(
                error.code, "no blob is removed while image \(image) cannot be read: \(error.message)",
                errno: error.errno)
        }
        let kept: Set<Digest> = kept.subtracting(trust.refused(among: Array(kept)))
        var unnamed: Set<String> = Set(parts.blobs)
        for layer in try index.read({ table in parts.layers.filter { table.byLayer[$0] == nil } })
        where !kept.contains(layer) {
            if let name: String = tolerating("cannot read a stored layer", { try blob(of: layer) }) {
                unnamed.insert(name)
            }
            try attempt("remove layer \(layer)") { () throws(SystemError) in
                try Directory.removeFlat(directory.layer(layer).path)
            }
        }
        unnamed = try index.read { table in unnamed.filter { table.byBlob[$0] == nil } }
        for layer in kept where !unnamed.isEmpty {
            do throws(StoreError) { if let name: String = try blob(of: layer) { unnamed.remove(name) } } catch {
                // It may need any blob that is not known to be another layer's.
                ToleratedErrors.note("cannot read a stored layer", error)
                unnamed = unnamed.filter { (blobs.key(ofOpen: $0)?.blob ?? layer) != layer }
            }
        }
        var removed: [RemovedBlob] = []
        var bytes: UInt64 = 0
        for name in unnamed.sorted() {
            let path: String = "\(directory.root)/blobs/\(name)"
            // Without this descriptor, the removal itself frees the space.
            let data: File? = try? File(naming: path + "/data")
            if Directory.exists(path) { bytes += try StoreFiles.removeDirectory(path) }
            removed.append(blobs.forget(name))
            removed[removed.count - 1].data = data
        }
        return (removed, bytes)
    }

    /// The directory of a layer's blob; nil if the layer has no data, or is missing or damaged.
    private func blob(of layer: Digest) throws(StoreError) -> String? {
        do throws(StoreError) {
            return try directory.layer(layer).indexDigest().map { StoreDirectory.name(.init(blob: layer, index: $0)) }
        } catch {
            guard error.isDamage else { throw error }
            return nil
        }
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
                _ = try images.remove(digest)
                removed.append((digest, error.message))
            }
        }
        return removed
    }
}
