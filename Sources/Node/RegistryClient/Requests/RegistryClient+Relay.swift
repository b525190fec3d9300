import HTTPTransfer
import OCISpec
import Synchronization

/// A GET request below a repository, whose response is passed on as it is. Value type.
package struct RelayedRequest: Sendable {
    /// Successes, and the statuses by which clients learn that a registry lacks a repository or an API.
    fileprivate static let passedStatuses: Set<Int> = [200, 206, 400, 404, 405, 406]

    fileprivate let repository: Reference
    fileprivate let target: String
    fileprivate let header: (name: String, value: String)
    fileprivate let operation: RegistryEvent.Operation

    package static func manifest(_ reference: Reference) -> RelayedRequest {
        RelayedRequest(
            repository: reference, target: "manifests/\(reference.target)",
            header: ("Accept", MediaTypes.acceptedManifests.joined(separator: ", ")), operation: .manifest)
    }

    /// The referrers of the reference's digest, or the repository's tags if it has none.
    package static func list(of reference: Reference, query: String) -> RelayedRequest {
        let path = reference.digest.map { "referrers/\($0)" } ?? "tags/list"
        return RelayedRequest(
            repository: reference, target: query.isEmpty ? path : "\(path)?\(query)",
            header: ("Accept", reference.digest == nil ? "application/json" : MediaTypes.ociIndex),
            operation: .referrers)
    }

    /// Ranges of the blob that has the reference's digest.
    package static func ranges(_ ranges: [Range<UInt64>], of blob: Reference) -> RelayedRequest {
        let list = ranges.map { "\($0.lowerBound)-\($0.upperBound - 1)" }.joined(separator: ",")
        return RelayedRequest(
            repository: blob, target: "blobs/\(blob.target)", header: ("Range", "bytes=" + list), operation: .range)
    }
}

extension RegistryClient {
    /// Gives one response to `sink`, **unverified**. Other statuses than those that a client must see itself are thrown.
    package func relay(
        _ request: RelayedRequest, control: TransferControl, sink: TransferSink
    ) async throws(RegistryError) {
        let hasBegun = Atomic(false)
        let once = TransferSink(
            head: { head in
                guard RelayedRequest.passedStatuses.contains(head.status) else {
                    return .collect(limit: 16_384, truncating: true)
                }
                // A retry cannot continue a response that was cut.
                return hasBegun.exchange(true, ordering: .relaxed) ? .stop : sink.head(head)
            }, body: sink.body)
        try await overEndpoints(request.repository.registry) { (endpoint, attempts) throws(RegistryError) in
            let repository = endpoint.repository(request.repository.repository)
            guard let url = endpoint.url("\(repository)/\(request.target)") else {
                throw RegistryError(.configuration, "no URL for \(OCISpecError.quote(request.target))")
            }
            let call = RegistryCall(
                endpoint: endpoint, chain: RedirectPolicy(start: url, endpoint: endpoint.origin),
                headers: [request.header], scopes: ["repository:\(repository):pull"], operation: request.operation,
                priority: .prefetch, total: request.operation == .range ? nil : RegistryCall.documentTime,
                control: control)
            let result = try await retrying(attempts: attempts) { () throws(CallFailure) in
                try await perform(call, sink: once)
            }
            guard RelayedRequest.passedStatuses.contains(result.status) else { throw statusError(call, result) }
        }
    }
}
