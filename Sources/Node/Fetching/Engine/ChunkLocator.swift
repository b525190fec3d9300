import AgentTelemetry
import Catalogue
import ChunkCore
import FetchScheduling
import OCISpec
import Telemetry

/// Whether the images of one blob may have the chunks of another.
package typealias CopyCheck = @Sendable (_ source: BlobKey, _ target: BlobKey) async -> Bool

/// Finds the sources of chunks other than their repositories: copies in local blobs, and peers.
struct ChunkLocator: Sendable {
    let catalogue: Catalogue
    let peers: (any PeerFetcher)?
    let metrics: AgentMetrics
    let mayCopy: CopyCheck

    /// Searches the catalogue in a task, and posts `located` when `earlier` has ended too. Chunks of a blob without a
    /// description are left out.
    func startSearch(
        for keys: [ChunkKey], in blobTable: FetchBlobTable, after earlier: Task<Void, Never>?, results: FetchEventQueue
    ) {
        let chunks: [(key: ChunkKey, blob: BlobKey, digest: Digest)] = keys.compactMap { key in
            guard let description = blobTable[key.blob].description else { return nil }
            return (key, blobTable[key.blob].key, description.layout.index[key.chunk].digest)
        }
        Task {
            let found = await locations(of: chunks)
            await earlier?.value
            results.post(.located(found))
        }
    }

    /// Asks the catalogue for other locations of these chunks, from which they may be copied.
    func locations(
        of chunks: [(key: ChunkKey, blob: BlobKey, digest: Digest)]
    ) async -> [(key: ChunkKey, locations: [ChunkLocation])] {
        var found: [[ChunkLocation]] = []
        do throws(CatalogueError) { found = try await catalogue.locations(of: chunks.map(\.digest)) } catch {
            // The error can be ignored: the registry still has the chunks.
            metrics.catalogueErrors[error.reason].increment()
        }
        var verdicts: [[BlobKey]: Bool] = [:]
        for (chunk, locations) in zip(chunks, found) {
            for source in locations.map(\.blob) where source != chunk.blob && verdicts[[source, chunk.blob]] == nil {
                verdicts[[source, chunk.blob]] = await mayCopy(source, chunk.blob)
            }
        }
        return chunks.enumerated().map { number, chunk in
            (chunk.key, number < found.count ? found[number].filter { verdicts[[$0.blob, chunk.blob]] != false } : [])
        }
    }

    /// Asks the catalogue for further repositories of these stored blobs.
    func layerSources(of stored: Set<Digest>) async -> [Digest: [Reference]] {
        do throws(CatalogueError) {
            return try await catalogue.sources(of: stored).mapValues { $0.compactMap { try? Reference($0) } }
        } catch {
            metrics.catalogueErrors[error.reason].increment()
            return [:]
        }
    }

    /// The resident copies among the locations of each chunk, and the peers to ask for it.
    /// - Parameter expectsSources: more repositories may become known, so no refusal is final.
    func sources(
        for answers: [(key: ChunkKey, locations: [ChunkLocation])], _ blobTable: FetchBlobTable,
        _ scheduler: FetchScheduler,
        expectsSources: Bool = false, isOnlyFromPeers: (ChunkKey) -> Bool = { _ in false }
    ) -> [LocatedChunk] {
        var plans = plans(for: answers.map(\.key), blobTable, scheduler)
        for number in plans.indices where expectsSources { plans[number].expectsPeer = true }
        for number in plans.indices where isOnlyFromPeers(answers[number].key) { plans[number].keepOnlySuppliers() }
        return zip(plans, answers).map { $0.located($1.key, locals: locals(of: $1.key, $1.locations, blobTable)) }
    }

    /// Chooses the peers to ask, with one plan per chunk. Neighbours in the list that are of one blob are planned
    /// together.
    private func plans(for keys: [ChunkKey], _ blobTable: FetchBlobTable, _ scheduler: FetchScheduler) -> [PeerSelector
        .Plan]
    {
        guard let peers else { return keys.map { _ in PeerSelector.Plan() } }
        var plans: [PeerSelector.Plan] = []
        var at = 0
        while at < keys.count {
            let blob = keys[at].blob
            let end = keys[at...].firstIndex { $0.blob != blob } ?? keys.count
            let chunks = keys[at..<end].map { ($0.chunk, scheduler.rank(of: $0) ?? .background) }
            if let layout = blobTable[blob].description?.layout {
                plans += peers.plan(chunks, of: blobTable[blob].key, layout: layout)
            }
            // Chunks of a blob without description get an empty plan, as do chunks that the implementation left out.
            while plans.count < end { plans.append(PeerSelector.Plan()) }
            at = end
        }
        return plans
    }

    private func locals(of key: ChunkKey, _ locations: [ChunkLocation], _ blobTable: FetchBlobTable) -> [FetchSource] {
        var sources: [FetchSource] = []
        for location in locations {
            guard let id = blobTable.existing(location.blob), id != key.blob || location.chunk != key.chunk,
                blobTable[id].handle != nil, blobTable[id].isResident(location.chunk)
            else { continue }
            sources.append(.local(ChunkKey(id, location.chunk)))
            // Two copies are enough: if both are damaged, the registry is asked.
            if sources.count == 2 { break }
        }
        return sources
    }
}
