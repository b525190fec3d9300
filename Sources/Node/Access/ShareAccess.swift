import ChunkCore
import Concurrency
import Fetching
import ImageState
import Integrity
import LinuxSystem
import OCISpec
import Zstandard

/// Decides which stored tar layers a holder may keep for an offered image: docs/internals/access.md, "Shares".
///
/// The holder serves them to whoever has that image's key, and any manifest can list their digests.
@ImageActor
package struct ShareAccess {
    package enum Evidence: Sendable {
        /// The repository has served the manifest to the holder.
        case repository
        /// A member has described the image.
        case member(EntrustedImage)
    }

    let stored: LayerAccess

    /// The diff IDs of the tar layers that the gate has, and for which the evidence is not enough.
    package func unproven(in manifest: ResolvedManifest, by evidence: Evidence) async -> Set<Digest> {
        let present = Set(manifest.storedLayers.map(\.diffID))
        var unproven: Set<Digest> = []
        for (layer, chain) in LayerAccess.claims(of: manifest) where present.contains(layer.diffID) {
            let isProven: Bool
            switch evidence {
            case .repository:
                isProven = await stored.isKnown(layer.pair, orChain: chain, to: manifest.request, seeingHidden: true)
            case .member(let image):
                let expected: Digest? = await proof(of: layer, in: manifest, for: image.digest)
                isProven = expected != nil && expected == image[layer.pair]?.proof
            }
            if !isProven { unproven.insert(layer.diffID) }
        }
        return unproven
    }

    /// A hash of what only nodes with access to a stored tar layer know: its chunk index, or its tar metadata if it has no
    /// file data. Nil if that cannot be read.
    package func proof(of layer: OCIImage.Layer, in manifest: ResolvedManifest, for image: Digest) async -> Digest? {
        let prefix: [UInt8] = Array("chunkd layer proof 1\0".utf8) + image.rawBytes + layer.pair.id.rawBytes
        if let index = manifest.devices.first(where: { $0.layer.diffID == layer.diffID })?.index {
            return await stored.dependencies.disk.run { SHA256.hash(prefix + index.bytes) }
        }
        return await toleratingAbsence("cannot read a layer's tar metadata") { () async throws -> Digest in
            let file: File = try await stored.dependencies.gate.layerHeaders(layer.diffID)
            return try await stored.dependencies.disk.run {
                try Self.hash(prefix, compressed: try file.contents(limit: Limits.maxBootstrapSize))
            }
        }
    }

    /// Nodes may have compressed the same metadata differently.
    private nonisolated static func hash(_ prefix: [UInt8], compressed: [UInt8]) throws -> Digest {
        var hasher = SHA256()
        prefix.withUnsafeBytes { hasher.update($0) }
        var decompressor = try StreamDecompressor(limit: UInt64(Limits.maxBootstrapSize))
        try compressed.withUnsafeBytes { raw in try decompressor.feed(raw) { hasher.update($0) } }
        return hasher.finalize()
    }
}
