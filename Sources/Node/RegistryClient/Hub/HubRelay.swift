import ChunkModel
import Concurrency
import HTTPTransfer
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

    fileprivate init(_ result: TransferResult) {
        status = result.head.status
        headers = Self.passedFields.compactMap { name in result.head.first(name).map { (name, $0) } }
        body = XetMetadata.removed(from: result.body)
    }
}

/// The Hub's consent to one caller's download of a file.
package struct HubGrant: Sendable {
    package let commit: String
    package let file: HubFile
    package fileprivate(set) var isPublic: Bool = false
}

/// Asks the Hub for one client of the Hub service, with that client's token and no other credentials:
/// docs/internals/formats/hub.md, "The service". A value.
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

    private func perform(_ call: RegistryCall) async throws(RegistryError) -> CallResult {
        let sink = TransferSink(
            head: { _ in .collect(limit: HubRevision.maxBytes, truncating: false) }, body: { _ in .stop })
        do {
            return try await client.hub.relays.run(reference.name) { try await client.perform(call, sink: sink) }
        } catch { throw (error as? CallFailure)?.error ?? .cancellation }
    }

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
        let result: CallResult = try await perform(call)
        var reply = HubReply(result.result)
        let next: HTTPURL? = try RegistryError.wrapping(reference) { () throws(OCISpecError) in
            try access.endpoint.page(after: url, links: result.result.head.values("Link"))
        }
        reply.nextPage = next.map { String($0.target.dropFirst($0.path.count)) }
        return reply
    }

    /// Only the answer about a public file at a commit is reused.
    package func authorize(_ path: String) async throws(RegistryError) -> Verdict {
        let access: HubAccess = try await access()
        func key(_ commit: String) -> String { "\(access.endpoint)/\(reference.repository)@\(commit)/\(path)" }
        let revision: String = reference.tag ?? Reference.defaultRevision
        if HubRevision.isGitID(revision), let known: HubGrant = client.hub.grants[key(revision)], known.isPublic {
            return .granted(known)
        }
        let verdict: Verdict = try await describe(path, at: revision, access)
        guard case .granted(var grant) = verdict else { return verdict }
        let name: String = key(grant.commit)
        if client.configuration.host(access.endpoint.origin.authority).clientCertificateFile != nil { return verdict }
        if access.token != nil, let known: HubGrant = client.hub.grants[name] {
            grant.isPublic = known.isPublic
            return .granted(grant)
        }
        grant.isPublic = true
        if access.token != nil {
            var anonymous: HubAccess = access
            anonymous.token = nil
            if case .refused = try await describe(path, at: grant.commit, anonymous) { grant.isPublic = false }
        }
        client.hub.grants.store(grant, bytes: 256 + 2 * name.utf8.count, for: name)
        return .granted(grant)
    }

    private func describe(_ path: String, at revision: String, _ access: HubAccess) async throws(RegistryError)
        -> Verdict
    {
        let url: HTTPURL = try RegistryError.wrapping(reference) { () throws(OCISpecError) in
            try access.endpoint.file(path, at: HTTPURL.encodeQueryValue(revision), of: reference.repository)
        }
        var call: RegistryCall = access.call(url, .manifest)
        (call.method, call.endsAtLink) = (.head, true)
        let result: TransferResult = try await perform(call).result
        guard result.head.status < 400 else { return .refused(HubReply(result)) }
        guard let commit: String = result.head.first("X-Repo-Commit"), HubRevision.isGitID(commit),
            commit == revision || !HubRevision.isGitID(revision),
            let file = HubFile(path: path, describedBy: result.head.first)
        else {
            throw RegistryError(
                .malformedResponse, "\(url.redacted) lacks a valid commit, size or digest, so it cannot be verified")
        }
        return .granted(HubGrant(commit: commit, file: file))
    }

    /// The verified content of a file that git stores.
    package func smallFile(_ grant: HubGrant) async throws(RegistryError) -> [UInt8] {
        try await client.smallFile(grant, try await access())
    }

    /// The manifest of a model that consists of this large file.
    package func manifest(of grant: HubGrant) async throws(RegistryError) -> FetchedManifest {
        try await HubResolver(client: client, access: try await access()).manifest(of: grant)
    }
}
