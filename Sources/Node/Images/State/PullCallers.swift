import Catalogue
import ChunkCore
import ImageState
import OCISpec
import RegistryClient

/// The credentials of the recent pulls that the mirror has seen. chunksnap's requests do not say who pulls, so the latest
/// pull of a manifest, or of an index that lists it, stands for all.
@ImageActor
final class PullCallers {
    private final class Caller {
        let reader: Sampling.Reader
        let time: ContinuousClock.Instant = .now
        /// By manifest. chunksnap may send a request for each layer.
        var samplings: [Digest: Task<Sampling?, Never>] = [:]

        init(_ reader: Sampling.Reader) { self.reader = reader }
    }

    private static let lifetime: Duration = .seconds(600)
    private static let maxCallers: Int = 1024

    private let dependencies: ImageDependencies
    private let documents: PulledDocuments
    private var callers: [PullSourceTable.Key: Caller] = [:]

    nonisolated init(_ dependencies: ImageDependencies, _ documents: PulledDocuments) {
        self.dependencies = dependencies
        self.documents = documents
    }

    func note(_ reader: Sampling.Reader, of image: Reference, document: FetchedManifest?) async {
        guard let digest = image.digest else { return }
        expire()
        if callers.count >= Self.maxCallers, let oldest = callers.min(by: { $0.value.time < $1.value.time }) {
            callers[oldest.key] = nil
        }
        callers[PullSourceTable.Key(image.name, digest)] = Caller(reader)
        // Samples are read beside containerd's request for the config. `PullCoordinator` begins those of an OCI image.
        guard let document, case .manifest(let manifest) = document.document, !ImageManifest.isOCI(manifest) else {
            return
        }
        _ = await sampling(document.bytes, at: image)
    }

    func expire() { callers = callers.filter { .now - $0.value.time < Self.lifetime } }

    func hasPulled(_ repository: String, since time: ContinuousClock.Instant) -> Bool {
        callers.contains { $0.key.repository == repository && $0.value.time > time }
    }

    /// The samples of a pull for containers; nil if it needs none. A pull that the mirror has not seen has the node's own
    /// credentials, and never those of other pulls.
    /// - Parameter image: by the manifest's digest.
    func sampling(_ manifest: [UInt8], at image: Reference) async -> Sampling? {
        guard let digest = image.digest else { return nil }
        let caller: Caller? = ([digest] + documents.indexes(of: digest))
            .compactMap { callers[PullSourceTable.Key(image.name, $0)] }.max { $0.time < $1.time }
        // That none was needed may change, for example when the image is withheld.
        if let running = await caller?.samplings[digest]?.value { return running }
        let reader: Sampling.Reader =
            caller?.reader
            ?? Sampling.Reader(dependencies.registry.acting(for: Requester(nodeFor: image)), .pull(isKept: true))
        let new = Task { await dependencies.keys.beginSampling(manifest, at: image, by: reader) }
        caller?.samplings[digest] = new
        return await new.value
    }
}
