import ChunkCore
import ControlAPI
import Synchronization

/// Serves `POST /v1/container-images` to an older chunksnap, which reads only the HTTP status and repeats its request
/// while layers are being downloaded. Thread-safe.
final class LegacyPullAdapter: Sendable {
    /// Limit of requests that wait. Each holds a connection, and chunkctl needs some of the 32.
    private static let maxWaiting: Int = 16

    private let puller: PullHandler
    private let waiting: Atomic<Int> = Atomic(0)

    init(_ puller: PullHandler) { self.puller = puller }

    func pull(_ old: ContainerImageRequest) async throws -> ContainerImageReply {
        let request: ContainerPullRequest = ContainerPullRequest(
            manifestDigest: old.manifestDigest, reference: old.reference, firstLayer: old.firstLayer, chain: old.chain)
        let isOverloaded: Bool = waiting.add(1, ordering: .relaxed).newValue > Self.maxWaiting
        defer { waiting.subtract(1, ordering: .relaxed) }
        let wait: PullHandler.Wait = { elapsed in !isOverloaded && elapsed < PullHandler.progressInterval }
        guard let result = try await puller.pull(request, wait: old.repeats == true ? wait : nil) else {
            throw ControlError(.stillPulling, "the layers of \(request.reference) are being pulled")
        }
        guard var error = result.error else { return ContainerImageReply(manifestDigest: request.manifestDigest) }
        // Any other status would make containerd download the image.
        if result.outcome == .failed, ![503, 504, 507].contains(error.code.httpStatus) { error.code = .imageFailed }
        throw error
    }
}
