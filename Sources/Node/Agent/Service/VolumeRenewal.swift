import Buckets
import ControlAPI
import ImageState
import Images
import LinuxSystem
import OCISpec
import RegistryClient
import Settings

/// Takes the credentials that the kubelet presents again for a mounted volume, about once a minute. Thread-safe.
struct VolumeRenewal: Sendable {
    private let images: ImageService
    private let buckets: BucketRenewal

    init(images: ImageService, settings: AgentSettings) {
        self.images = images
        buckets = BucketRenewal(endpoints: settings.s3.endpoints, environment: AWSEnvironment(Environment.all))
    }

    /// A complete model needs no credentials. If it is damaged later, the next call stores them.
    func renew(_ request: VolumeRequest) async throws -> VolumeRenewalReply {
        let reference = try Reference(request.reference)
        if await images.sync.incompleteRepositories(onlyInUse: true)?.contains(reference.name) == true {
            try await buckets.renew(for: reference, images.dependencies.registry.acting(for: Requester.pod(request)))
        }
        return VolumeRenewalReply()
    }
}
