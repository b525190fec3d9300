import ChunkCore
import ControlAPI
import Fetching
import Foundation
import Integrity
import OCISpec
import RegistryClient

/// What a node gives a trusted holder in place of access to the registry: docs/internals/formats/cluster.md,
/// "Trusted holders". Any member can send one, so nothing in it is true before it was checked. A value.
package struct EntrustedImage: Codable, Equatable, Sendable {
    package struct Layer: Codable, Equatable, Sendable {
        /// The secret of a tar layer's key, or of a file's.
        package var key: Digest?
        /// Shows that the sender has a tar layer.
        package var proof: Digest?

        package init(key: Digest?, proof: Digest?) { (self.key, self.proof) = (key, proof) }
    }

    /// A manifest and a config of 4 MiB each in base64, and 256 bytes for each layer.
    package static let maxBytes: Int = 12 << 20

    package let repository: String
    /// The secret of the image's key; nil if the sender has not derived it.
    package var key: Digest?
    private let manifest: Data
    private let config: Data
    /// By `LayerPair.id`, in hex.
    private var layers: [String: Layer] = [:]

    package init(repository: String, manifest: [UInt8], config: [UInt8]) {
        (self.repository, self.manifest, self.config) = (repository, Data(manifest), Data(config))
    }

    /// Nil if the bytes are malformed, or exceed a limit.
    package init?(decoding bytes: [UInt8]) {
        guard bytes.count <= Self.maxBytes, let found = try? OCIJSON.decode(Self.self, from: bytes),
            found.manifest.count <= Limits.maxManifestSize, found.config.count <= OCILimits.maxConfigSize,
            found.layers.count <= OCILimits.maxLayers
        else { return nil }
        self = found
    }

    package var digest: Digest { SHA256.hash(Array(manifest)) }

    package subscript(pair: LayerPair) -> Layer? {
        get { layers[pair.id.hex] }
        set { layers[pair.id.hex] = newValue }
    }

    /// The image, if this is its description. Its repository is not proven.
    /// - Parameter reference: the offered repository, with the digest of the manifest.
    package func resolved(as reference: Reference, for requester: Requester?) throws(AgentError) -> ResolvedManifest {
        guard reference.name == repository, reference.digest == digest else {
            throw AgentError(.cluster, "a peer has described another image than \(reference)")
        }
        let image = try ResolvedManifest(
            digest: digest, bytes: Array(manifest), origins: [ImageOrigin(reference: reference, provenAt: 0)],
            config: Array(config), requester: requester)
        let expected: Digest = image.image.hasConfig ? image.document.config.digest : SHA256.hash([])
        guard SHA256.hash(Array(config)) == expected else {
            throw AgentError(.cluster, "a peer has sent a wrong config for \(reference)")
        }
        guard image.image.whole == nil, image.isModel || reference.isInRegistry else {
            throw AgentError(.cluster, "\(reference.registry) cannot have served \(reference)")
        }
        return image
    }
}
