import ChunkCore
import ControlAPI
import Integrity
import OCISpec
import RegistryClient

/// A checked manifest with its config. It is the same on every node and for every request. Immutable.
package struct ImageManifest: Sendable {
    package enum Content: Sendable {
        /// An image that chunkctl built.
        case chunkd(ChunkdImage)
        /// An image of other tools.
        case oci(OCIImage, config: [UInt8])
    }

    package let digest: Digest
    package let bytes: [UInt8]
    package let document: Manifest
    package let content: Content

    /// - Parameter config: only needed for an OCI image.
    /// - Parameter name: stands for the image in an error.
    package init(digest: Digest, bytes: [UInt8], config: [UInt8], name: String) throws(AgentError) {
        do {
            let manifest = try OCIJSON.decode(Manifest.self, from: bytes)
            document = manifest
            content =
                Self.isOCI(manifest)
                ? .oci(try OCIImage(manifest: manifest, bytes: bytes, config: config), config: config)
                : .chunkd(try ChunkdImage(manifest: manifest, bytes: bytes))
        } catch {
            let reason: String? =
                FileList.isModel(manifest: bytes)
                ? "\(error)" : (try? OCIJSON.decode(Manifest.self, from: bytes))?.reasonItIsNoImage
            guard let reason else { throw AgentError(.image, "image \(digest): \(error)") }
            throw AgentError(.ordinaryImage, "\(name) cannot be mounted: \(reason)")
        }
        self.digest = digest
        self.bytes = bytes
    }

    package static func isOCI(_ manifest: Manifest) -> Bool {
        manifest.layers.first?.mediaType != MediaTypes.bootstrap
    }

    /// Whether the config is needed to mount an OCI image. Most models are described by their manifest alone.
    static func needsConfig(_ bytes: [UInt8]) -> Bool {
        !FileList.isModel(manifest: bytes) || FileList.needsConfig(manifest: bytes)
    }

    /// Whether the config is one of the image's documents. Otherwise nothing shows that it has the one that it names.
    var hasConfig: Bool { Self.isOCI(document) && Self.needsConfig(bytes) }

    /// Empty unless it is one of the image's documents.
    package var config: [UInt8] { if case .oci(_, let config) = content { config } else { [] } }

    package var isModel: Bool { if case .oci(let image, _) = content { image.files != nil } else { false } }

    /// The files of a model, without those in its tar layers.
    package var files: [FileList.File] { if case .oci(let image, _) = content { image.files?.files ?? [] } else { [] } }

    /// All layers of an OCI image. Other kinds have none.
    package var allLayers: [OCIImage.Layer] { if case .oci(let image, _) = content { image.layers } else { [] } }

    /// The names that a built image wishes for its blobs; nil unless it was built of an OCI image.
    package var wishedNames: [Digest]? {
        guard case .chunkd(let image) = content, image.blobs.contains(where: { $0.layer != nil }) else { return nil }
        return image.blobs.map(\.name)
    }

    /// Size of the bootstrap in bytes; 0 for an OCI image, whose bootstrap the gate makes.
    package var bootstrapSize: UInt64 { if case .chunkd(let image) = content { image.bootstrap.size } else { 0 } }

    /// The digests of the parts that peers may give each other, by their numbers on the wire
    /// (docs/internals/formats/peer-protocol.md, "Requests").
    package var sharedParts: [Digest?] {
        guard case .chunkd(let image) = content else { return [] }
        return [image.bootstrap.digest] + image.blobs.flatMap { [$0.index.digest, $0.seekTable] }
    }

    /// The chain IDs of its layers, lowest first.
    package var chains: [Digest] { ChainID.all(of: allLayers.map(\.diffID)) }
}
