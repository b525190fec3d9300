import Catalogue
import ChunkCore
import Cluster
import Concurrency
import Fetching
import ImageFormat
import ImageState
import LazyIndex
import LinuxSystem
import OCISpec

/// Finds the layer of an earlier build against which a new layer travels as deltas.
///
/// Only images of the same repository count. Otherwise the size of a transfer would tell a tenant what others run.
@ImageActor
package struct EarlierBuilds {
    /// The most recently used images that are looked at, and of their layers, those closest in size.
    private static let (maxImages, maxLayers): (Int, Int) = (2, 3)
    /// For a smaller layer, finding bases costs more than they save.
    private static let minBytes: UInt64 = 1 << 20

    private typealias Candidate = (key: BlobKey, index: ChunkIndex, share: Double)

    package let dependencies: ImageDependencies
    package let table: ImageTable
    package let work: WorkQueue

    package nonisolated init(dependencies: ImageDependencies, table: ImageTable, work: WorkQueue) {
        self.dependencies = dependencies
        self.table = table
        self.work = work
    }

    /// Whether the node has layers of the repository that this image does not share.
    package func exist(for manifest: ResolvedManifest) async -> Bool {
        await !candidates(in: manifest.request.reference.name, besides: Set(manifest.allLayers.map(\.diffID))).isEmpty
    }

    /// The plan for a layer that the gate has opened.
    package func plan(for blob: BlobKey, _ index: ChunkIndex) async -> DeltaPlan? {
        guard let state = table.states.images(with: blob).min().flatMap({ table.states[$0] }),
            let repository: Reference = state.repository
        else { return nil }
        return await plan(index, in: repository.name, besides: Set(state.names)) { await headers(of: blob.blob) }
    }

    /// - Parameter own: the layers of the new image.
    package func plan(
        _ index: ChunkIndex, in repository: String, besides own: Set<Digest>, headers: () async -> [UInt8]?
    ) async -> DeltaPlan? {
        guard index.rawSize >= Self.minBytes else { return nil }
        func distance(_ other: Candidate) -> UInt64 {
            max(other.index.rawSize, index.rawSize) - min(other.index.rawSize, index.rawSize)
        }
        let found: [Candidate] = await candidates(in: repository, besides: own)
        // The order of the images decides between equal matches, since peers are likely to have the latest.
        let closest: [Int] = found.indices.sorted { distance(found[$0]) < distance(found[$1]) }
        guard !found.isEmpty, let bytes: [UInt8] = await headers(),
            let paths = try? await work.run({ try LayerPaths(compressedHeaders: bytes) })
        else { return nil }
        var best: (plan: DeltaPlan?, matched: Double) = (nil, 0)
        for candidate in closest.prefix(Self.maxLayers).sorted().map({ found[$0] })
        where Double(candidate.index.rawSize) * candidate.share > best.matched {
            guard let old: [UInt8] = await self.headers(of: candidate.key.blob) else { continue }
            let match: (bases: [[Int]], matched: UInt64)? = try? await work.run {
                paths.bases(
                    of: index, in: try LayerPaths(compressedHeaders: old), candidate.index, limit: DeltaPlan.limit)
            }
            guard let match, Double(match.matched) * candidate.share > best.matched * 1.1 else { continue }
            best = (DeltaPlan(base: candidate.key, bases: match.bases), Double(match.matched) * candidate.share)
        }
        return best.plan
    }

    private func candidates(in repository: String, besides own: Set<Digest>) async -> [Candidate] {
        guard let plans: DeltaPlans = dependencies.cluster?.deltas else { return [] }
        var images: [(lastUsed: Double, keys: [BlobKey])] = []
        for (digest, state) in table.states where state.repository?.name == repository {
            let keys: [BlobKey] = state.keys.filter { !own.contains($0.blob) }
            guard keys.contains(where: { plans.candidate($0) != nil }) else { continue }
            images.append(
                (
                    (await tolerating("cannot read the catalogue") { try await dependencies.catalogue.image(digest) })?
                        .lastUsed ?? 0, keys
                ))
        }
        var seen: Set<BlobKey> = []
        return images.sorted { $0.lastUsed > $1.lastUsed }.prefix(Self.maxImages).flatMap(\.keys).compactMap { key in
            seen.insert(key).inserted ? plans.candidate(key).map { (key, $0.index, $0.share) } : nil
        }
    }

    /// Nil for a blob that is no tar layer.
    private func headers(of diffID: Digest) async -> [UInt8]? {
        guard
            let file: File = await toleratingAbsence(
                "cannot open a layer's tar metadata", { try await dependencies.gate.layerHeaders(diffID) })
        else { return nil }
        return await tolerating("cannot read a layer's tar metadata") {
            try await work.run { try file.contents(limit: Limits.maxBootstrapSize) }
        }
    }
}
