import Catalogue
import ChunkCore
import Cluster
import ControlAPI
import FetchScheduling
import Fetching
import Integrity
import OCISpec
import RegistryClient

/// An image, one request for it, and what this node has found out for that request. A value.
package struct ResolvedManifest: Sendable {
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

    package let image: ImageManifest
    package var request: PullRequest

    /// Repositories that name it, by digest references, the best first; never empty.
    package private(set) var origins: [ImageOrigin]
    /// The image index by which the image was asked for, if it was. It may name a lazy index.
    package private(set) var imageIndex: Reference?
    /// The names of a built image's blobs in the gate; nil when they are the blobs' digests.
    package private(set) var names: [Digest]?
    /// The chunk index of each layer that the gate has, by diff ID. A layer without file data has no index.
    private var indexes: [Digest: LayerIndex?] = [:]
    /// The key of each file of a model, by layer ID. Empty for a public model, and before `ModelPuller` has set it.
    package var fileKeys: [Digest: ManifestKey] = [:]
    /// By repository: how the image is shared with peers, where `ImagePeers` has decided that ahead.
    package var sharing: [String: SharingPolicy.Sharing?] = [:]
    /// The request's own key, once `ImageKeys` has decided on it, and the samples for it.
    package var key: ImageKey?
    package var sampling: Sampling?
    /// What the access checks have established. Only the check that defines a proof's type can create one.
    package var proofs: (model: (any Sendable)?, origin: (any Sendable)?)
    /// What the lookup of indexes has found out for the download of the layers that are still missing: their keys, the
    /// copies that peers have, and why each is not lazy. The last two are by diff ID.
    package var layerKeys: [LayerPair: LayerKey] = [:]
    package var peerCopies: [Digest: [PeerCopy]] = [:]
    package var fullReasons: [Digest: FullPullReason] = [:]

    package var digest: Digest { image.digest }
    package var bytes: [UInt8] { image.bytes }
    package var document: Manifest { image.document }
    package var content: ImageManifest.Content { image.content }
    package var isModel: Bool { image.isModel }
    package var allLayers: [OCIImage.Layer] { image.allLayers }

    /// The best of the repositories. Unlike the request's, it can change when origins are added.
    package var reference: Reference { origins[0].reference }

    /// Checks a manifest. `origins` are in order, by any references to them, and the first is the requested one.
    package init(
        digest: Digest, bytes: [UInt8], origins: [ImageOrigin], config: [UInt8] = [], requester: Requester? = nil
    ) throws(AgentError) {
        guard let requested: Reference = origins.first?.reference else {
            throw AgentError(.image, "image \(digest): no repository is known for it")
        }
        image = try ImageManifest(digest: digest, bytes: bytes, config: config, name: requested.name)
        request = PullRequest(reference: requested.byDigest(digest), requester: requester)
        self.origins = origins.map { ImageOrigin(reference: $0.reference.byDigest(digest), provenAt: $0.provenAt) }
        imageIndex = Self.imageIndex(origins, of: digest)
    }

    private static func imageIndex(_ origins: [ImageOrigin], of image: Digest) -> Reference? {
        origins.lazy.map(\.reference).first { $0.digest != nil && $0.digest != image }
    }

    /// The manifest with further repositories. The repository that was proven last comes first. Repositories that were
    /// never proven come last, the manifest's own before `others`.
    package func adding(_ others: [ImageOrigin]) -> ResolvedManifest {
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

    /// The layers in the request's scope.
    package var layers: [OCIImage.Layer] {
        let all: [OCIImage.Layer] = allLayers
        return request.scope?.compactMap { diffID in all.first { $0.diffID == diffID } } ?? all
    }

    /// The manifest for a pull by containerd, which needs the layers in `range`. It has those below, and this image becomes
    /// another source of the ones that chunkd provides.
    package func forContainers(_ range: Range<Int>) -> ResolvedManifest {
        guard case .oci(let image, _) = content else { return self }
        let wanted: Set<Digest> = Set(image.layers[range].map(\.diffID))
            .union(image.layers[..<range.lowerBound].map(\.diffID).filter { indexes[$0] != nil })
        var copy: ResolvedManifest = self
        copy.request.scope = image.layers.map(\.diffID).filter(wanted.contains)
        copy.request.inheritedLayers = range.lowerBound
        return copy
    }

    /// A request for an image that has only these layers, from the same repository and for the same caller.
    package func subset(_ diffIDs: Set<Digest>) throws -> ResolvedManifest {
        let (bytes, config): ([UInt8], [UInt8]) = try image.subset(diffIDs)
        guard bytes.count <= Limits.maxManifestSize else { throw PullRequest.NotLazy() }
        var subset = try ResolvedManifest(
            digest: SHA256.hash(bytes), bytes: bytes, origins: origins, config: config, requester: request.requester)
        (subset.imageIndex, subset.request.priority) = (nil, request.priority)
        return subset
    }

    /// The manifest with the layers that the gate has of it.
    package func scoped(to info: GateProtocol.ImageInfo?) -> ResolvedManifest {
        var copy: ResolvedManifest = self
        copy.request.scope = info?.isPartial == true ? info?.blobs.map(\.digest) : nil
        return copy
    }

    /// The manifest with the chunk indexes of its layers, by the digests of their archives.
    package func with(indexes: [Digest: LayerIndex?]) -> ResolvedManifest {
        var copy = self
        copy.indexes = indexes
        return copy
    }

    /// The manifest with the names that the gate has for its blobs.
    package func with(names: [Digest]?) -> ResolvedManifest {
        guard case .chunkd(let image) = content else { return self }
        var copy = self
        copy.names = names?.count == image.blobs.count && names != image.blobs.map(\.descriptor.digest) ? names : nil
        return copy
    }

    /// Layers whose file data is not known yet, each once. Only OCI images have any.
    package var missingLayers: [OCIImage.Layer] {
        var seen: Set<Digest> = []
        return layers.filter { indexes[$0.diffID] == nil && seen.insert($0.diffID).inserted }
    }

    /// The tar layers that the gate has: the devices, and those without file data, which no scope lists.
    package var storedLayers: [OCIImage.Layer] {
        let empty: [OCIImage.Layer] = allLayers.filter { indexes[$0.diffID].map { $0 == nil } ?? false }
        return (devices.map(\.layer) + empty).filter { !$0.isFile }
    }

    /// Whether the gate has only layers of the image, and not those up to the last. Layers without file data have no blob,
    /// and neither have those that containerd unpacked further down.
    package func lacksUpperLayers(in info: GateProtocol.ImageInfo) -> Bool {
        guard info.isPartial else { return false }
        let blobs = Set(info.blobs.map(\.digest))
        func isHere(_ layer: OCIImage.Layer) -> Bool {
            blobs.contains(layer.diffID) || indexes[layer.diffID].map { $0 == nil } == true
        }
        let top = allLayers.firstIndex { $0.diffID == info.blobs.last?.digest } ?? allLayers.firstIndex(where: isHere)
        return !allLayers.dropFirst(top ?? 0).allSatisfy(isHere)
    }

    /// The missing layers that are tar archives.
    package var missingDiffIDs: [OCIImage.Layer] { missingLayers.filter { !$0.isFile } }

    /// The layers of an OCI image that have a device, in the order of the devices.
    package var devices: [(layer: OCIImage.Layer, index: LayerIndex)] {
        var seen: Set<Digest> = []
        return layers.compactMap { layer in
            guard seen.insert(layer.diffID).inserted, let index = indexes[layer.diffID] ?? nil else { return nil }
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

    /// Why containerd has to unpack an OCI image for a 32-bit platform; nil for any other. The inode numbers of chunkd's
    /// layers have 64 bits, so stat(2) and readdir(3) fail with EOVERFLOW in programs without large-file support.
    package var platformObstacle: String? {
        guard let platform = try? OCIJSON.decode(Platform.self, from: image.config),
            Self.architecturesWith32Bits.contains(platform.architecture)
        else { return nil }
        let reason = "it is a 32-bit image (\(platform.architecture)), and chunkd's inode numbers have 64 bits"
        // containerd does not unpack a layer of which it has a snapshot.
        let kept = allLayers.prefix(request.inheritedLayers ?? 0).contains { indexes[$0.diffID] != nil }
        guard kept else { return reason }
        return reason + "; lower layers that chunkd already provides for other images keep these numbers"
    }

    /// In Go's names, as an image's config has them.
    private static let architecturesWith32Bits: Set<String> = [
        "386", "amd64p32", "arm", "armbe", "mips", "mips64p32", "mips64p32le", "mipsle", "ppc", "riscv", "s390",
        "sparc",
    ]

    /// The blobs in the order of the devices. Those of an OCI image with missing layers are not complete.
    package var keys: [BlobKey] {
        switch content {
        case .chunkd(let image):
            zip(names ?? image.blobs.map(\.descriptor.digest), image.blobs).map {
                BlobKey(blob: $0, index: $1.index.digest)
            }
        case .oci: devices.map { BlobKey(blob: $0.layer.diffID, index: $0.index.digest) }
        }
    }

    /// The blobs as an access trace names them.
    package func traceBlobs() throws(OCISpecError) -> [AccessTrace.Blob] {
        switch content {
        case .chunkd(let image): return try image.traceBlobs()
        case .oci: return devices.map { .init(digest: $0.layer.diffID, chunks: $0.index.index.count) }
        }
    }
}
