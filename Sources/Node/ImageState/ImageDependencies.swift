import AgentTelemetry
import Catalogue
import ChunkCore
import Cluster
import Concurrency
import Fetching
import LinuxSystem
import Logging
import RegistryClient

/// Isolates the state of all image types. A call from one to another therefore does not suspend, and no other task
/// runs between a check in one type and an action in another. Slow work is done elsewhere.
@globalActor
package actor ImageActor {
    package static let shared: ImageActor = ImageActor()
}

/// The agent's services that the image types use. A class, so that each of them copies one reference.
package final class ImageDependencies: Sendable {
    package let registry: RegistryClient
    package let gate: GateClient
    package let fetchQueue: FetchEventQueue
    package let catalogue: Catalogue
    package let content: ContentStore
    package let disk: WorkQueue
    package let metrics: AgentMetrics
    package let logger: Logger
    /// Nil without peers.
    package let cluster: ClusterNode?
    /// Nil without peers.
    package let records: RegistryRecords?
    package let reports = PullReports()
    package let keyMemory = Monitor(ImageKeys.Memory())

    package var keys: ImageKeys { ImageKeys(node: self) }

    package init(
        registry: RegistryClient, gate: GateClient, fetchQueue: FetchEventQueue, catalogue: Catalogue,
        content: ContentStore, disk: WorkQueue, metrics: AgentMetrics, logger: Logger, cluster: ClusterNode?,
        records: RegistryRecords? = nil
    ) {
        self.records = records
        (self.registry, self.gate, self.fetchQueue, self.catalogue) = (registry, gate, fetchQueue, catalogue)
        (self.content, self.disk, self.metrics, self.logger, self.cluster) = (content, disk, metrics, logger, cluster)
    }

    package func registry(for manifest: ResolvedManifest) -> RegistryClient {
        registry.acting(for: manifest.request.requester)
    }

    /// A verified file of the content store; nil when it is missing or damaged.
    package func stored(_ kind: ContentStore.Kind, _ digest: Digest, limit: Int) async -> [UInt8]? {
        await disk.run { [content] in content.verified(kind, digest, limit: limit) }
    }

    package func store(_ kind: ContentStore.Kind, _ digest: Digest, _ bytes: [UInt8]) async throws {
        try await disk.run { [content] in try content.write(kind, digest, bytes) }
    }

    /// A file of an opened model, for reading only; nil unless it is complete.
    package func storedFile(_ diffID: Digest) async throws -> File? {
        guard let connection = gate.current else { return nil }
        let blobs: [GateProtocol.BlobInfo] = try await gate.list().flatMap(\.blobs)
        guard let blob = blobs.first(where: { $0.digest == diffID && $0.residentCount == $0.chunkCount }) else {
            return nil
        }
        return try await gate.blobFile(blob.handle, on: connection)
    }
}
