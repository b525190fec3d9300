import ChunkCore
import Concurrency
import HTTPTransfer
import Integrity
import OCISpec

/// An answer of the Hub that is passed on to a client.
package struct HubReply: Sendable {
    /// Fields with URLs, and those of Xet, would lead a client past the service.
    private static let passedFields: [String] = [
        "Content-Type", "RateLimit", "RateLimit-Policy", "WWW-Authenticate", "X-Error-Code", "X-Error-Message",
        "X-Repo-Commit", "X-Request-Id", "X-Total-Count",
    ]

    package let status: Int
    package let headers: [(name: String, value: String)]
    package let body: [UInt8]
    /// The query of a listing's next page, with its `?`.
    package fileprivate(set) var nextPage: String?

    init(_ result: TransferResult) {
        status = result.head.status
        headers = Self.passedFields.compactMap { name in result.head.first(name).map { (name, $0) } }
        body = XetMetadata.removed(from: result.body)
    }
}

/// The Hub's consent to one caller's download of a file.
package struct HubGrant: Sendable {
    package let commit: String
    package let file: HubFile
    /// Whether the caller had no credentials. Finding out about any other caller's file would cost a request.
    package let isPublic: Bool
    /// The rest of the response, if that brings a small file into the cache.
    var arrival: Task<Void, Never>?
}

/// Asks the Hub for one client of the Hub service, with that client's token and no other credentials:
/// docs/internals/formats/models.md, "The service". A value.
package struct HubRelay: Sendable {
    package enum Verdict: Sendable {
        case granted(HubGrant)
        case refused(HubReply)
    }

    package let requester: Requester
    private let client: RegistryClient

    /// - Parameter reference: the repository and revision.
    package init(_ client: RegistryClient, for reference: Reference, token: String?) {
        requester = Requester(RequestCredentials(hubToken: token, isExclusive: true), for: reference)
        self.client = client.acting(for: requester)
    }

    package var reference: Reference { requester.reference }
    /// Equal for two clients if they have the same token.
    package var credentials: RequestCredentials { requester.credentials }

    private func access() async throws(RegistryError) -> HubAccess {
        var access: HubAccess = try await client.hubAccess(to: reference)
        // The client has its own way to wait.
        access.waitsForRateLimit = false
        return access
    }

    private func grantedAccess() async throws(RegistryError) -> HubAccess {
        var access: HubAccess = try await access()
        access.isGranted = true
        return access
    }

    // MARK: The API

    /// A request to the API. With a body it is a POST.
    package func ask(_ target: String, body: (type: String, bytes: [UInt8])?) async throws(RegistryError) -> HubReply {
        let access: HubAccess = try await access()
        let url: HTTPURL = try RegistryError.wrapping(reference) { () throws(OCISpecError) in
            try HTTPURL(access.endpoint.description + target)
        }
        var call: RegistryCall = access.call(url, .manifest)
        if let body {
            (call.method, call.headers, call.body) = (.post, [("Content-Type", body.type)], .bytes(body.bytes))
        }
        let result: CallResult = try await client.relay(call) { _ in
            .collect(limit: HubRevision.maxBytes, truncating: false)
        }
        var reply = HubReply(result.result)
        let next: HTTPURL? = try RegistryError.wrapping(reference) { () throws(OCISpecError) in
            try access.endpoint.page(after: url, links: result.result.head.values("Link"))
        }
        reply.nextPage = next.map { String($0.target.dropFirst($0.path.count)) }
        return reply
    }

    // MARK: Consent

    /// Makes the request that the caller would make to the Hub, and no other. A link needs none, like the Hub's signed URL.
    package func authorize(_ path: String, link: HubLink?, isHead: Bool) async throws(RegistryError) -> Verdict {
        let access: HubAccess = try await access()
        let revision: String = reference.tag ?? Reference.defaultRevision
        guard let link else {
            if access.token == nil, let known: HubGrant = client.hub.publicGrants[name(path, at: revision)] {
                return .granted(known)
            }
            return try await inquire(path, at: revision, isHead: isHead, access)
        }
        let key: String = key(link.ticket, path, at: revision)
        if let known: HubGrant = client.hub.linkedGrants[key] { return .granted(known) }
        do {
            return try await client.hub.renewals.run(key) {
                let verdict: Verdict = try await inquire(path, at: revision, isHead: true, access)
                if case .granted(let grant) = verdict { remember(grant, under: link.ticket) }
                return verdict
            }
        } catch { throw error as? RegistryError ?? .cancellation }
    }

    /// A new link, with which this caller gets the file without another request to the Hub.
    package func link(to grant: HubGrant) -> HubLink {
        let ticket: [UInt8] = (0..<HubLink.ticketBytes).map { _ in .random(in: 0...255) }
        remember(grant, under: ticket)
        return HubLink(ticket: ticket, target: HubRequest.target(of: grant.file.path, at: grant.commit, in: reference))
    }

    private func remember(_ grant: HubGrant, under ticket: [UInt8]) {
        client.hub.linkedGrants.store(
            grant, bytes: 384 + grant.file.path.utf8.count, for: key(ticket, grant.file.path, at: grant.commit))
    }

    private func name(_ path: String, at revision: String) -> String {
        [client.configuration.hub.endpoint ?? "", reference.repository, revision, path].joined(separator: "\0")
    }

    /// It is a hash, so that the token is not kept.
    private func key(_ ticket: [UInt8], _ path: String, at revision: String) -> String {
        SHA256.hash(ticket + "\(name(path, at: revision))\0\(credentials.hubToken ?? "")".utf8).hex
    }

    private func inquire(
        _ path: String, at revision: String, isHead: Bool, _ access: HubAccess
    ) async throws(RegistryError) -> Verdict {
        let verdict: Verdict = try await HubInquiry(client: client, access: access, path: path, revision: revision).ask(
            isHead: isHead)
        if case .granted(let grant) = verdict, grant.isPublic {
            let entry: String = name(path, at: grant.commit)
            client.hub.publicGrants.store(grant, bytes: 512 + 2 * entry.utf8.count, for: entry)
        }
        return verdict
    }

    // MARK: Content

    /// The verified content of a file that git stores.
    package func smallFile(_ grant: HubGrant) async throws(RegistryError) -> [UInt8] {
        await grant.arrival?.value
        return try await client.smallFile(grant, try await grantedAccess())
    }

    /// The manifest of a model that consists of this large file.
    package func manifest(of grant: HubGrant) async throws(RegistryError) -> FetchedManifest {
        try await HubResolver(client: client, access: try await grantedAccess()).manifest(of: grant)
    }

    /// Passes on a range of a file as it arrives from the origin. It is **not** verified. `sink` must not block.
    package func stream(
        _ range: Range<UInt64>, of grant: HubGrant, to sink: @escaping @Sendable (UnsafeRawBufferPointer) -> Void
    ) async throws {
        let read = try HubRead(grant.file, at: grant.commit, try await grantedAccess())
        let progress = RangeProgress(RangeReader(wanted: range, totalSize: grant.file.size)) { piece in
            sink(piece)
            return .continue
        }
        _ = try await client.hub.streams.run(reference.name) {
            try await read.stream(progress, bypassingCaches: false, client)
        }
    }

    /// Lets the node fetch chunks of this file with the caller's token while `body` runs.
    package func lendingToken(for file: Digest, during body: () async -> Void) async {
        guard let access: HubAccess = try? await access(), let token = access.token else { return await body() }
        let loan = LentTokens.Loan(
            token: token, endpoint: access.endpoint.description, repository: reference.name, file: file)
        await client.hub.lent.lending(loan, during: body)
    }

    /// A range of a file from the origin. It is **not** verified.
    package func bytes(_ range: Range<UInt64>, of grant: HubGrant) async throws -> [UInt8] {
        let read = try HubRead(grant.file, at: grant.commit, try await grantedAccess())
        return try await client.hub.samples.run(reference.name) { try await read.bytes(range, client) }
    }
}

extension RegistryClient {
    /// Performs a call for a client of the Hub service, when it is its turn.
    func relay(
        _ call: RegistryCall, head: @escaping @Sendable (ResponseHead) -> HeadDecision
    ) async throws(RegistryError) -> CallResult {
        let sink = TransferSink(head: head, body: { _ in .stop })
        do {
            return try await hub.relays.run(call.repository ?? "") { try await perform(call, sink: sink) }
        } catch { throw (error as? CallFailure)?.error ?? .cancellation }
    }
}
