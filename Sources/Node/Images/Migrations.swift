import Catalogue
import ChunkCore
import Concurrency
import ImageState
import LayerPulls
import LazyIndex
import OCISpec

/// The agent's conversions of data that earlier releases have stored. Each can be interrupted and repeated, and leaves
/// converted data alone. `Tests/Releases/stored` checks them with the state directory of every release.
///
/// Older forms that need no conversion are accepted by their readers, such as `ContentStore.checkpoints` and the mirror's
/// `learnOrigin`.
package enum Migrations {
    /// 0.1.0 recorded one repository per image: the last that was requested, whether it has the image or not. The others
    /// are found among the references. This also repairs a catalogue that has lost its origins. Call it before the gate
    /// is connected.
    package static func importOrigins(in catalogue: Catalogue) async {
        await tolerating("cannot import the repositories of stored images") { () async throws -> Void in
            for image in try await catalogue.imagesWithoutOrigins() {
                try await catalogue.addOrigins(origins(of: image), to: image.manifest)
            }
        }
    }

    /// A tag was resolved by its registry, so that one had the image.
    static func origins(of image: CatalogueImage) -> [CatalogueOrigin] {
        let named = image.references.map { name -> CatalogueOrigin in
            let path = name.prefix { $0 != "@" }
            // A colon before the last slash belongs to a port.
            guard let slash = path.lastIndex(of: "/"), let colon = path[slash...].firstIndex(of: ":") else {
                return CatalogueOrigin(String(path), provenAt: 0)
            }
            let isByTag = path.endIndex == name.endIndex
            return CatalogueOrigin(String(path[..<colon]), provenAt: isByTag ? image.lastUsed : 0)
        }
        return image.origins + named
    }

    /// Stores attestations with their layers. An earlier release kept them only in the image's index.
    @ImageActor
    static func copyAttestations(of image: Digest, from exchange: MetadataExchange?, to copies: LayerCopies) async {
        for layer in await exchange?.storedIndex(of: image)?.layers ?? [] {
            if await !copies.hasAttestation(layer.pair) {
                await copies.keep(attestation: Array(layer.attestation.utf8), of: layer.pair)
            }
        }
    }

    /// The layers of a restored image that only its registry lists, and whose keys may therefore be derived for that
    /// registry. Nothing else shows where an earlier release got them.
    @ImageActor
    static func unclaimedLayers(of manifest: ResolvedManifest, in table: ImageTable) -> Set<Digest> {
        guard manifest.request.isRestored else { return [] }
        let contested: [BlobKey] = manifest.keys.filter { key in
            table.states.images(with: key).contains {
                table.states[$0]?.repository?.registry != manifest.request.reference.registry
            }
        }
        return Set(manifest.storedLayers.map(\.diffID)).subtracting(contested.map(\.blob))
    }
}
