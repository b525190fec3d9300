import Catalogue
import ChunkModel
import Fetching
import OCISpec

extension ImageService {
    /// The repositories, as `HOST[:PORT]/REPOSITORY`, from which an image on this node may still have to be read. Nil
    /// while that is unknown: chunkgate or the catalogue is unavailable, or layers are being pulled.
    package func incompleteRepositories() async -> Set<String>? {
        guard isSynced, neededLayers.isEmpty, let images = try? await parts.gate.list() else { return nil }
        var repositories: Set<String> = []
        for image in images where !image.blobs.allSatisfy(\.graduated) {
            if let known = states[image.manifest]?.repository { repositories.insert(known.name) }
            do throws(CatalogueError) {
                repositories.formUnion(try await parts.catalogue.image(image.manifest)?.origins.map(\.repository) ?? [])
            } catch {
                return nil
            }
        }
        return repositories
    }
}
