internal import ChunkCore
internal import NIOCore

/// Compatibility with a chunkd that has only `POST /v1/container-images`. It reports outcomes as HTTP statuses, and
/// expects the request again while it downloads layers.
extension AgentClient {
    private struct Request: Encodable {
        let manifestDigest: Digest, reference: String, firstLayer: Digest?, chain: Digest?
        let repeats: Bool = true
    }

    private static let stillPulling: UInt = 522
    private static let outcomes: [UInt: PullOutcome] = [
        200: .mounted, 422: .leftToContainerd, 503: .failed, 504: .failed, 507: .failed,
    ]

    func pollLegacyAgent(_ pull: ContainerPullRequest, until deadline: NIODeadline) async throws -> Answer {
        let request: Request = Request(
            manifestDigest: pull.manifestDigest, reference: pull.reference, firstLayer: pull.firstLayer,
            chain: pull.chain)
        while true {
            let status: UInt = try await socket.post(request, to: "/v1/container-images", until: deadline).status
            if status != Self.stillPulling { return Answer(Self.outcomes[status] ?? .undecided) }
            try await Task.sleep(for: pause)
        }
    }
}
