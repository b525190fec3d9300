import Catalogue
import ChunkCore
import Concurrency
import ControlAPI
import ImageState
import Images
import OCISpec
import RegistryClient

/// The doctor's check that incomplete models can still be read from their buckets.
struct BucketDoctor {
    private static let timeout: Duration = .seconds(15)
    private static let (maxModels, maxFiles): (Int, Int) = (3, 64)

    let images: ImageService

    func checks() async -> [DoctorCheck] {
        let incomplete: Set<String> = await images.sync.incompleteRepositories() ?? []
        let models: [Digest] = await images.recorder.images()
            .filter { incomplete.contains($0.repository) && (try? Reference($0.repository))?.originKind == .bucket }
            .map(\.manifest)
        guard !models.isEmpty else { return [] }
        do {
            let late = RegistryError(.unreachable, "a store did not answer within \(Self.timeout)")
            try await withTimeout(Self.timeout, throwing: late) { [images] in
                for model in models.prefix(Self.maxModels) { try await Self.probe(model, images) }
            }
            return [DoctorCheck(name: "buckets", status: .ok, found: "the objects of incomplete models are readable")]
        } catch {
            let advice: String =
                "reads of data that no peer has may fail: restore the object or access, or mount the model again"
            return [DoctorCheck(name: "buckets", status: .warn, found: "\(error)", advice: advice)]
        }
    }

    private static func probe(_ model: Digest, _ images: ImageService) async throws {
        let manifest: ResolvedManifest = try await images.resolver.storedManifest(model)
        let largest: [Descriptor] = Array(manifest.document.layers.sorted { $0.size > $1.size }.prefix(maxFiles))
        try await RegistryClient.$retriesEnd.withValue(.now) {
            _ = try await largest.concurrentMap(width: 8) {
                try await images.dependencies.registry.check($0, in: manifest.reference)
            }
        }
    }
}
