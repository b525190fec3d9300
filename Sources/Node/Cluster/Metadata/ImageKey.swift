import ChunkCore
import Integrity

/// The key under which peers and the indexer know an image: docs/internals/access.md, "Keys". A value.
package enum ImageKey: Equatable, Sendable {
    case publicImage
    /// A secret that takes a sample of every layer.
    case derived(Digest)
    /// A random secret, for a private image whose samples could not be read. No other node has it.
    case provisional(Digest)

    package static func random() -> ImageKey {
        .provisional(SHA256.hash((0..<32).map { _ in UInt8.random(in: 0...255) }))
    }

    /// - Parameter layers: a secret for each layer, blob or file, in the manifest's order.
    package init(manifest: Digest, layers: [Digest]) {
        self = .derived(SHA256.hash(Array("chunkd image secret 1\0".utf8) + ([manifest] + layers).flatMap(\.rawBytes)))
    }

    package var isProvisional: Bool { if case .provisional = self { true } else { false } }

    /// The key for the names of its blobs and documents; nil for a public image.
    package var wireKey: ManifestKey? { hash("key").map { ManifestKey(manifest: $0.rawBytes) } }

    /// The name of an image's documents. A holder's subset has the whole image's key.
    package func name(of image: Digest) -> Digest { hash("name", image.rawBytes) ?? image }

    /// The key of a compressed blob that has none of its own; nil for a public image.
    package func key(of blob: Digest) -> LayerKey? { hash("blob", blob.rawBytes).map(LayerKey.init(secret:)) }

    /// What the indexer's ID of the image is made of. Never the manifest alone: earlier releases have linked the indexes
    /// of private images to that.
    package func indexerName(manifest: [UInt8]) -> [UInt8] {
        hash("index")?.rawBytes ?? Array("public\0".utf8) + manifest
    }

    private func hash(_ purpose: String, _ subject: [UInt8] = []) -> Digest? {
        switch self {
        case .publicImage: nil
        case .derived(let secret), .provisional(let secret):
            SHA256.hash(Array("chunkd image \(purpose) 1\0".utf8) + secret.rawBytes + subject)
        }
    }
}
