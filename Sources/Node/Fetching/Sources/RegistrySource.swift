import FetchScheduling
import HTTPTransfer
import OCISpec
import RegistryClient

/// Registries, with their mirrors.
package struct RegistrySource: ChunkSource {
    private let client: RegistryClient

    package init(_ client: RegistryClient) { self.client = client }

    package func begin(_ request: SourceRequest) -> SourceExchange? {
        let control = client.makeControl()
        return SourceExchange(control) { sink in
            await RegistryClient.$throttled.withValue(request.throttled) { await fetch(request, control, sink) }
        }
    }

    private func fetch(
        _ request: SourceRequest, _ control: TransferControl, _ sink: @escaping SourceExchange.Sink
    ) async -> RangeEnd {
        do throws(RegistryError) {
            let result = try await client.blobRange(
                request.stored.digest, of: request.reference, range: request.storedRange,
                totalSize: request.stored.size, priority: request.priority, control: control,
                bypassingCaches: request.plan.bypassCaches, waitsForCache: false, sink: sink)
            return RangeEnd("registry/" + result.host)
        } catch {
            return RangeEnd(
                "registry/" + request.reference.registry, failure: Self.failure(of: error), word: error.reason,
                isError: error.code != .cancelled, message: error.message)
        }
    }

    /// Whether the same request may succeed later.
    private static func failure(of error: RegistryError) -> FetchFailure {
        switch error.code {
        case .unauthorized where error.mayPass: .denied
        case .unexpectedStatus where error.status == 410 || error.status == 451: .permanent
        case .unauthorized, .notFound, .tooLarge, .redirectRefused, .realmRefused, .credentials, .configuration,
            .digestMismatch, .sizeMismatch, .invalidDocument, .noMatchingPlatform:
            .permanent
        case .cancelled, .unreachable, .rateLimited, .serverError, .unexpectedStatus, .malformedResponse, .circuitOpen:
            .transient(retryAfter: error.retryAfter)
        case .localFile: .local
        }
    }
}
