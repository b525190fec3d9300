import ChunkCore
import ControlAPI

@testable import Agent

extension AgentRuntime {
    /// Requests an image as chunksnap does.
    func pull(_ manifest: Digest, _ reference: String, firstLayer: Digest? = nil) async throws -> PullOutcome {
        let request = ContainerPullRequest(manifestDigest: manifest, reference: reference, firstLayer: firstLayer)
        return try await service.pullForContainers(request) { _ in }.outcome
    }
}
