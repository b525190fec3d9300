import ChunkCore
import ImageBuild
import LazyIndex
import OCISpec
import RegistryClient

/// Finds the lazy index of an image where nodes look for it: in the indexer's repository, then beside the image.
package struct IndexFinder: Sendable {
    /// Returns a part of an index, verified, of at most so many bytes.
    package typealias PartReader = @Sendable (_ part: Descriptor, _ limit: Int) async throws -> [UInt8]

    /// An index, and a way to read its parts.
    package struct Found: Sendable {
        package let index: LazyIndex
        package let read: PartReader
    }

    let client: RegistryClient
    /// The setting `indexer.repository`; empty without one.
    let repository: String

    /// The first index that an indexer of `authorities`, certificates in PEM, has signed. Without such an index, or
    /// without authorities, the first of all.
    package func index(
        of image: Digest, at location: ImageDestination, trusting authorities: [UInt8]? = nil
    ) async throws -> Found? {
        var first: Found?
        func isChosen(_ found: Found) async -> Bool {
            first = first ?? found
            guard let authorities else { return true }
            return (try? await IndexCheck(of: found.index, authorities: authorities, read: found.read))?.isTrusted
                == true
        }
        switch location {
        case .layout(let path, _):
            let layout = LayoutArtifacts(path: path)
            for (artifact, manifest) in try await layout.artifacts(LazyIndex.artifactTypes, of: image) {
                let index: LazyIndex = LazyIndex(manifest, artifact: artifact)
                let reader: IndexPartReader = IndexPartReader(index) { try await layout.content($0, limit: $1) }
                let found: Found = Found(index: index, read: reader.read)
                if await isChosen(found) { return found }
            }
        case .registry(let reference):
            if !reference.isInRegistry { return nil }
            var candidates: [IndexSearch.Repository] = [.ofImage(reference.withoutSelection)]
            if !repository.isEmpty {
                do { candidates.insert(.ofIndexer(try Reference(repository)), at: 0) } catch {
                    Console.note("chunkctl: no lazy index from \(repository): \(error)")
                }
            }
            for candidate in candidates {
                var search = IndexSearch(client, for: image, in: candidate)
                while let index = await search.next() {
                    let reader = IndexPartReader(index, in: candidate.reference, client)
                    let found: Found = Found(index: index, read: reader.read)
                    if await isChosen(found) { return found }
                }
                guard let error = search.errors.first else { continue }
                if case .ofImage = candidate, first == nil { throw error }
                Console.note("chunkctl: no lazy index from \(candidate.reference.name): \(error)")
            }
        }
        return first
    }
}
