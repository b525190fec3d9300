import ChunkCore
import OCISpec

/// The Hugging Face Hub: docs/internals/formats/models.md, "The Hugging Face Hub".
///
/// Each node proves its access to each file of a gated model with a request of its own, so a large cluster with one
/// token can reach the Hub's rate limit.
struct HubOrigin: OriginService {
    var rateLimitTime: Duration { HubAccess.timeout }

    func manifest(_ reference: Reference, _ client: RegistryClient) async throws(RegistryError) -> FetchedManifest {
        try await HubResolver(client: client, access: try await client.hubAccess(to: reference)).manifest()
    }

    func size(of blob: Digest, in reference: Reference, _ client: RegistryClient) async throws(RegistryError) -> UInt64
    {
        try await client.hubLocation(of: blob, in: reference).size
    }

    func read(_ request: RangeRequest, _ client: RegistryClient) async throws(RegistryError) -> RangeResult {
        try await client.hubRange(
            request.blob, of: request.reference, request.progress, priority: request.priority, control: request.control,
            bypassingCaches: request.bypassesCaches, waits: request.waitsForCache)
    }

    func restoreRecords(from list: FileList, of reference: Reference, _ client: RegistryClient) async {
        await client.record(list, of: reference, gitIDs: nil)
    }

    func delay(of reference: Reference, _ client: RegistryClient) -> OriginDelay? {
        client.hubRateLimitWait == nil ? nil : .rateLimit
    }
}
