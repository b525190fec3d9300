import Catalogue
import ChunkCore
import Concurrency
import FetchScheduling
import Fetching
import ImageState
import LinuxSystem

/// After a full pull, has the gate store the chunks that the node already had only once, on xfs and btrfs.
///
/// It runs in the background, one chunk at a time, with one lookup in the catalogue for each chunk of the new layer.
@ImageActor
package final class DuplicateChunks {
    /// Chunks that are looked up at once.
    private static let batchSize: Int = 32
    /// Limit of pulled layers whose image is not open yet.
    private static let maxPulled: Int = 4096

    private let dependencies: ImageDependencies
    private let isSupported: Bool
    private var pulled: Set<Digest> = []
    /// Blobs that wait for their turn. They are no sources yet, so that all copies of a chunk end up in one place.
    private var waiting: Set<BlobKey> = []
    private var lastTurn: Task<Void, Never>?

    nonisolated init(_ dependencies: ImageDependencies, directory: String) {
        self.dependencies = dependencies
        isSupported = [.xfs, .btrfs].contains(try? File(naming: directory).fileSystem())
    }

    package func notePulled(_ diffIDs: [Digest]) {
        guard isSupported else { return }
        if pulled.count > Self.maxPulled { pulled = [] }
        pulled.formUnion(diffIDs)
    }

    /// Begins with those blobs of an open image that were pulled in full.
    package func share(_ blobs: [BlobParts]) {
        for blob in blobs where !blob.isFile && pulled.remove(blob.key.blob) != nil {
            waiting.insert(blob.key)
            lastTurn = Task { [lastTurn, key = blob.key, index = blob.description.layout.index] in
                await lastTurn?.value
                waiting.remove(key)
                // A failure costs only space.
                await tolerating("cannot share duplicate chunks") { try await share(key, index) }
            }
        }
    }

    private func share(_ key: BlobKey, _ index: ChunkIndex) async throws {
        try await dependencies.catalogue.addLocations(of: key, index)
        for first in stride(from: 0, to: index.count, by: Self.batchSize) {
            guard await dependencies.fetchQueue.handle(of: key) != nil else { return }
            let chunks: Range<Int> = first..<min(first + Self.batchSize, index.count)
            let found: [[ChunkLocation]] = try await dependencies.catalogue.locations(
                of: chunks.map { index[$0].digest })
            let start: ContinuousClock.Instant = .now
            for (chunk, locations) in zip(chunks, found) {
                let earlier = locations.filter { $0.blob == key ? $0.chunk < chunk : !waiting.contains($0.blob) }
                if !earlier.isEmpty { await dependencies.fetchQueue.share(chunk, of: key, with: earlier) }
            }
            // The gate reads both copies. Like hydration, this leaves three quarters of the disk to containers.
            try await Task.sleep(for: min((.now - start) * 3, .seconds(5)))
        }
    }
}
