import ChunkCore
import Concurrency
import HTTPServing
import HTTPTransfer
import OCISpec
import RegistryClient
import Telemetry

/// Passes on what the mirror does not store, with one caller's access. Use a value for one response.
struct RegistryRelay {
    let service: MirrorService
    let access: MirrorAccess
    /// The caller's claim to a connection. Nil where their number is not limited.
    var slot: FairAllowance.Share?

    private var blobBytes: Counter { service.dependencies.mirrorMetrics.bytes["registry"] }

    /// A blob, or the range of it that the call asks for. Nil if the blob has no such range.
    func blob(_ digest: Digest, of repository: Reference, _ call: ServerRequest) async throws(RegistryError)
        -> ServerResponse?
    {
        let size: UInt64
        do throws(RegistryError) { size = try await access.client.blobSize(digest, of: repository) } catch {
            excuseDownload(of: digest, from: repository, after: error)
            throw error
        }
        let asked = call.field("range").flatMap { RequestedRange($0) }
        guard let range = asked.map({ $0.range(of: size) }) ?? 0..<size else { return nil }
        var headers = [(name: "Content-Type", value: "application/octet-stream")]
        if asked != nil {
            headers.append(("Content-Range", "bytes \(range.lowerBound)-\(range.upperBound - 1)/\(size)"))
        }
        return ServerResponse(
            asked == nil ? 200 : 206, headers: headers,
            body: .stream(body(range, of: digest, in: repository), length: UInt64(range.count)))
    }

    func body(_ range: Range<UInt64>, of digest: Digest, in repository: Reference) -> RelayedBody {
        RelayedBody(access.client.makeControl(), slot: slot, counter: blobBytes) { control, sink in
            do throws(RegistryError) {
                // A client that stalls must not keep a connection from the pieces, which have the priority `bulk`.
                _ = try await access.client.blobRange(
                    digest, of: repository, range: range, priority: .prefetch, control: control, sink: sink.body)
            } catch {
                excuseDownload(of: digest, from: repository, after: error)
                throw error
            }
        }
    }

    /// The registry's response, with only the headers that describe its body.
    /// - Parameter nextPage: gives the caller's URL for the query of the next page.
    func response(
        to request: RelayedRequest, isBlob: Bool = false, nextPage: (Substring) -> String? = { _ in nil }
    ) async throws(RegistryError) -> ServerResponse {
        let body = RelayedBody(access.client.makeControl(), slot: slot, counter: isBlob ? blobBytes : nil) {
            [client = access.client] in try await client.relay(request, control: $0, sink: $1)
        }
        let head = try await body.head()
        var headers = ["Content-Type", "Content-Range", "Docker-Content-Digest", "OCI-Filters-Applied"]
            .compactMap { name in head.first(name).map { (name: name, value: $0) } }
        if let query = RegistryClient.nextPageTarget(head)?.drop(while: { $0 != "?" }).dropFirst() {
            // Without its link, a page would pass for the whole list.
            guard !query.isEmpty, let url = nextPage(query) else {
                throw RegistryError(.malformedResponse, "the link to the next page of a list cannot be relayed")
            }
            headers.append(("Link", "<\(url)>; rel=\"next\""))
        }
        return ServerResponse(head.status, headers: headers, body: .stream(body, length: head.contentLength))
    }

    /// A download that an outage has ended says nothing about its blob, and may begin again as soon as that is over.
    private func excuseDownload(of blob: Digest, from repository: Reference, after error: RegistryError) {
        if error.isOutage { service.downloads.forgetFailure(of: .init(blob: blob, repository: repository.name)) }
    }
}
