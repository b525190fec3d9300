import ChunkCore
import FoundationEssentials
import Integrity
import OCISpec
import RegistryClient

/// What a pull needs of a manifest or image index in place of its registry. A value.
package struct RecordedImage: Codable, Equatable, Sendable {
    package let descriptor: Descriptor
    /// Nil if only a tag was resolved, because containerd had the image.
    package var document: Data?
    /// The rest is for a private image, and for a public one on nodes without the snapshotter.
    package var config: Data?
    /// The secrets of `LayerKey`s by the layers' digests: those of tar layers, and those that count only for this manifest.
    package var layerKeys: [String: Digest] = [:]
    package var blobKeys: [String: Digest] = [:]

    package init(_ descriptor: Descriptor, document: [UInt8]? = nil) {
        self.descriptor = Descriptor(mediaType: descriptor.mediaType, digest: descriptor.digest, size: descriptor.size)
        self.document = document.map { Data($0) }
    }

    /// Nil if the document is missing, or does not match.
    package var fetched: FetchedManifest? {
        guard let document, let found = try? FetchedManifest(Array(document), mediaType: descriptor.mediaType),
            found.descriptor.digest == descriptor.digest
        else { return nil }
        if case .manifest(let manifest) = found.document, manifest.selectedFrom != nil { return nil }
        return found
    }

    /// - Parameter isByLayer: whether the key of a tar layer may be used.
    package func key(of blob: Digest, isByLayer: Bool = true) -> LayerKey? {
        ((isByLayer ? layerKeys["\(blob)"] : nil) ?? blobKeys["\(blob)"]).map(LayerKey.init(secret:))
    }

    /// Adds what another record of this image has.
    package mutating func complete(from other: RecordedImage) {
        (document, config) = (document ?? other.document, config ?? other.config)
        layerKeys.merge(other.layerKeys) { own, _ in own }
        blobKeys.merge(other.blobKeys) { own, _ in own }
    }
}

/// Connects the sampling of a pull for containers with the records of its credentials.
package struct PullKeys: Sendable {
    package enum Finding: Sendable {
        /// The registry has served these bytes of the layer to the pull.
        case sample([UInt8])
        /// The node gives the layer to any pull that lists this diff ID.
        case key(LayerKey, diffID: Digest)
    }

    /// Set while the registry is unavailable. Its keys take the place of samples.
    package var recorded: RecordedImage?
    package var note: @Sendable (_ blob: Digest, Finding) async -> Void = { _, _ in }

    package init() {}
}
