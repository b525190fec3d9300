import Catalogue
import ChunkModel
import ChunkResolution
import Cluster
import ControlAPI
import Fetching
import Integrity
import OCISpec
import RegistryClient

/// A manifest that was checked, and the repositories that have its parts.
package struct ImageManifest: Sendable {
    package typealias RoomCheck = @Sendable (_ bytes: UInt64) async throws -> Void

    package enum Content: Sendable {
        /// An image that chunkctl built.
        case chunkd(ChunkdImage)
        /// An image of other tools, with its config, and with the chunk index of each layer that is known. A layer
        /// without file data has no index.
        case ordinary(OrdinaryImage, config: [UInt8], indexes: [Digest: LayerIndex?])
    }

    /// The chunk index of a layer's file data.
    package struct LayerIndex: Sendable {
        package let digest: Digest
        package let bytes: [UInt8]
        package let index: ChunkIndex

        package init(_ bytes: [UInt8], digest: Digest) throws(ChunkIndex.Invalid) {
            index = try ChunkIndex(caibx: bytes)
            self.bytes = bytes
            self.digest = digest
        }
    }

    package let digest: Digest
    package let bytes: [UInt8]
    package let document: Manifest
    package private(set) var content: Content
    /// Repositories that name it, by digest references, the best first; never empty.
    package private(set) var origins: [ImageOrigin]

    /// The names of a built image's blobs in the gate; nil when they are the blobs' digests.
    package private(set) var names: [Digest]?

    /// The image index by which the image was asked for, if it was. It may name a lazy index.
    package private(set) var imageIndex: Reference?

    /// The repository from which it was requested. Unlike `reference`, it stays when other origins are added.
    let requested: Reference
    /// On whose behalf it was requested; nil for the node. Every request to its repositories must act for this caller.
    var requester: Requester?
    /// The key of each file of a model, by layer ID. Empty for a public model, and before `ModelPuller` has set it.
    var fileKeys: [Digest: ManifestKey] = [:]
    /// What the lookup of indexes has found out for the download of the layers that are still missing: their keys, the
    /// copies that peers have, and why each is not lazy. The last two are by diff ID.
    var layerKeys: LayerKeys.Keys = [:]
    var peerCopies: [Digest: [PeerCopy]] = [:]
    var fullReasons: [Digest: FullPullReason] = [:]
    /// Whether an earlier process opened it.
    var isRestored: Bool = false
    /// Whether `requested` has shown access to all files of the model.
    var isAdmitted: Bool = false
    /// Whether a model's files are needed whole and in order, so that an index is of no use.
    var isStreamed: Bool = false
    /// The priority of its full downloads, unless other pulls raise it.
    package var priority: DownloadPriority = .demand
    /// Called before each piece that only preheating needs. It throws to end the download.
    package var checkRoom: RoomCheck?

    /// The layers of an OCI image that this node is concerned with, by their archives; nil for all.
    private(set) var scope: [Digest]?
    /// In a pull for containers, the number of its lowest layers that containerd has already. Otherwise nil.
    private(set) var inheritedLayers: Int?

    package var isPreheat: Bool { priority == .preheat }

    /// The best of the repositories.
    package var reference: Reference { origins[0].reference }

    /// Checks a manifest. `origins` are in order, by any references to them. `config` is only needed for an ordinary
    /// image.
    package init(
        digest: Digest, bytes: [UInt8], origins: [ImageOrigin], config: [UInt8] = []
    ) throws(AgentError) {
        guard !origins.isEmpty else { throw AgentError(.image, "image \(digest): no repository is known for it") }
        do {
            let manifest = try OCIJSON.decode(Manifest.self, from: bytes)
            document = manifest
            content =
                Self.isOrdinary(manifest)
                ? .ordinary(
                    try OrdinaryImage(manifest: manifest, bytes: bytes, config: config), config: config, indexes: [:])
                : .chunkd(try ChunkdImage(manifest: manifest, bytes: bytes))
        } catch {
            let reason: String? =
                FileList.isModel(manifest: bytes)
                ? "\(error)" : (try? OCIJSON.decode(Manifest.self, from: bytes))?.reasonItIsNoImage
            guard let reason else { throw AgentError(.image, "image \(digest): \(error)") }
            throw AgentError(.ordinaryImage, "\(origins[0].reference.name) cannot be mounted: \(reason)")
        }
        self.origins = origins.map { ImageOrigin(reference: $0.reference.byDigest(digest), provenAt: $0.provenAt) }
        requested = origins[0].reference.byDigest(digest)
        self.digest = digest
        self.bytes = bytes
        imageIndex = Self.imageIndex(origins, of: digest)
    }

    private static func imageIndex(_ origins: [ImageOrigin], of image: Digest) -> Reference? {
        origins.lazy.map(\.reference).first { $0.digest != nil && $0.digest != image }
    }

    package static func isOrdinary(_ manifest: Manifest) -> Bool {
        manifest.layers.first?.mediaType != MediaTypes.bootstrap
    }

    /// Whether the config is needed to mount an ordinary image. Most models are described by their manifest alone.
    static func needsConfig(_ bytes: [UInt8]) -> Bool {
        !FileList.isModel(manifest: bytes) || FileList.needsConfig(manifest: bytes)
    }

    package var isModel: Bool { if case .ordinary(let image, _, _) = content { image.files != nil } else { false } }

    /// The files of a model, without those in its tar layers.
    var files: [FileList.File] { if case .ordinary(let image, _, _) = content { image.files?.files ?? [] } else { [] } }

    /// The manifest with further repositories. The repository that was proven last comes first. Repositories that were
    /// never proven come last, the manifest's own before `others`.
    package func adding(_ others: [ImageOrigin]) -> ImageManifest {
        var all: [ImageOrigin] = []
        for origin in origins + others {
            guard let known = all.firstIndex(where: { $0.reference.name == origin.reference.name }) else {
                all.append(origin)
                continue
            }
            if origin.provenAt > all[known].provenAt { all[known] = origin }
        }
        var copy = self
        copy.imageIndex = imageIndex ?? Self.imageIndex(others, of: digest)
        copy.origins = all.enumerated().sorted { (-$0.element.provenAt, $0.offset) < (-$1.element.provenAt, $1.offset) }
            .map(\.element)
        return copy
    }

    // MARK: - Layers

    /// All layers of an OCI image. Other kinds have none.
    var allLayers: [OrdinaryImage.Layer] { if case .ordinary(let image, _, _) = content { image.layers } else { [] } }

    /// The layers in `scope`.
    var layers: [OrdinaryImage.Layer] {
        let all: [OrdinaryImage.Layer] = allLayers
        return scope?.compactMap { archive in all.first { $0.archive == archive } } ?? all
    }

    /// The manifest for a pull by containerd, which needs the layers in `range`. It has those below, and this image becomes
    /// another source of the ones that chunkd provides.
    func forContainers(_ range: Range<Int>) -> ImageManifest {
        guard case .ordinary(let image, _, let indexes) = content else { return self }
        let wanted: Set<Digest> = Set(image.layers[range].map(\.archive))
            .union(image.layers[..<range.lowerBound].map(\.archive).filter { indexes[$0] != nil })
        var copy: ImageManifest = self
        (copy.scope, copy.inheritedLayers) = (image.layers.map(\.archive).filter(wanted.contains), range.lowerBound)
        return copy
    }

    /// The manifest with the layers that the gate has of it.
    func scoped(to info: GateProtocol.ImageInfo?) -> ImageManifest {
        var copy: ImageManifest = self
        copy.scope = info?.isPartial == true ? info?.blobs.map(\.digest) : nil
        return copy
    }

    /// The manifest with the chunk indexes of its layers, by the digests of their archives.
    package func with(indexes: [Digest: LayerIndex?]) -> ImageManifest {
        guard case .ordinary(let image, let config, _) = content else { return self }
        var copy = self
        copy.content = .ordinary(image, config: config, indexes: indexes)
        return copy
    }

    /// The names that a built image wishes for its blobs; nil unless it was built of an ordinary image.
    package var wishedNames: [Digest]? {
        guard case .chunkd(let image) = content, image.blobs.contains(where: { $0.layer != nil }) else { return nil }
        return image.blobs.map(\.name)
    }

    /// The manifest with the names that the gate has for its blobs.
    package func with(names: [Digest]?) -> ImageManifest {
        guard case .chunkd(let image) = content else { return self }
        var copy = self
        copy.names = names?.count == image.blobs.count && names != image.blobs.map(\.descriptor.digest) ? names : nil
        return copy
    }

    /// Layers whose file data is not known yet, each once. Only ordinary images have any.
    package var missingLayers: [OrdinaryImage.Layer] {
        guard case .ordinary(_, _, let indexes) = content else { return [] }
        var seen: Set<Digest> = []
        return layers.filter { indexes[$0.archive] == nil && seen.insert($0.archive).inserted }
    }

    /// The tar layers that the gate has: the devices, and those without file data, which no scope lists.
    var storedLayers: [OrdinaryImage.Layer] {
        guard case .ordinary(_, _, let indexes) = content else { return [] }
        let empty: [OrdinaryImage.Layer] = allLayers.filter { indexes[$0.archive].map { $0 == nil } ?? false }
        return (devices.map(\.layer) + empty).filter { !$0.isFile }
    }

    /// The missing layers that are tar archives.
    var missingArchives: [OrdinaryImage.Layer] { missingLayers.filter { !$0.isFile } }

    /// The layers of an ordinary image that have a device, in the order of the devices.
    package var devices: [(layer: OrdinaryImage.Layer, index: LayerIndex)] {
        guard case .ordinary(_, _, let indexes) = content else { return [] }
        var seen: Set<Digest> = []
        return layers.compactMap { layer in
            guard seen.insert(layer.archive).inserted, let index = indexes[layer.archive] ?? nil else { return nil }
            return (layer, index)
        }
    }

    /// Throws once more layers are known to have file data than a mount can have devices.
    package func checkDeviceLimit() throws(AgentError) {
        guard !isModel, devices.count > Limits.maxBlobsPerImage else { return }
        throw AgentError(.image, "image \(digest): \(ImageDocument.tooManyDataLayers)")
    }

    /// Why a full pull may be in vain: only the download shows which layers have file data. Nil when the image fits anyway.
    package var deviceLimitObstacle: String? {
        let count: Int = devices.count + missingLayers.count
        guard count > Limits.maxBlobsPerImage else { return nil }
        return "up to \(count) of its layers have file data, limit \(Limits.maxBlobsPerImage)"
    }

    /// The blobs in the order of the devices. Those of an ordinary image with missing layers are not complete.
    package var keys: [BlobKey] {
        switch content {
        case .chunkd(let image):
            zip(names ?? image.blobs.map(\.descriptor.digest), image.blobs).map {
                BlobKey(blob: $0, index: $1.index.digest)
            }
        case .ordinary: devices.map { BlobKey(blob: $0.layer.archive, index: $0.index.digest) }
        }
    }

    /// Size of the bootstrap in bytes; 0 for an ordinary image, whose bootstrap the gate makes.
    package var bootstrapSize: UInt64 { if case .chunkd(let image) = content { image.bootstrap.size } else { 0 } }

    /// The digests of the parts that peers may give each other, by their numbers on the wire (docs/internals/formats/content.md).
    package var sharedParts: [Digest?] {
        guard case .chunkd(let image) = content else { return [] }
        return [image.bootstrap.digest] + image.blobs.flatMap { [$0.index.digest, $0.seekTable] }
    }

    /// The blobs as an access trace names them.
    package func traceBlobs() throws(OCISpecError) -> [AccessTrace.Blob] {
        switch content {
        case .chunkd(let image): return try image.traceBlobs()
        case .ordinary: return devices.map { .init(digest: $0.layer.archive, chunks: $0.index.index.count) }
        }
    }
}
