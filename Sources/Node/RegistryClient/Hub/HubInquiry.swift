import Concurrency
import HTTPTransfer
import Integrity
import LinuxSystem
import OCISpec

/// Asks the Hub about one file for a client of the Hub service. It keeps all of the answer that saves the download a
/// request of its own: where the Hub sends the caller, and a small file's size and content. A value.
struct HubInquiry: Sendable {
    private typealias Verdict = HubRelay.Verdict

    /// Up to this size, reading a response that is not needed costs less than a new connection.
    private static let maxDrained: Int = 64 << 10

    let client: RegistryClient
    let access: HubAccess
    let path: String
    let revision: String

    private var origin: HTTPURL.Origin { access.endpoint.origin }

    func ask(isHead: Bool) async throws(RegistryError) -> HubRelay.Verdict {
        let url: HTTPURL = try RegistryError.wrapping(access.reference) { () throws(OCISpecError) in
            try access.endpoint.file(path, at: HTTPURL.encodeQueryValue(revision), of: access.reference.repository)
        }
        var call: RegistryCall = access.call(url, .manifest)
        // A mirror that serves large files itself would begin to send one.
        call.method = isHead || client.hub.servesFiles(origin) ? .head : .get
        call.endsAtLink = true
        let heard: Monitor<Result<Verdict, RegistryError>?> = Monitor(nil)
        let news = Signal()
        let report: @Sendable (Result<Verdict, RegistryError>) -> Void = { verdict in
            heard.withLock { $0 = $0 ?? verdict }
            news.wake()
        }
        let exchange: Task<Void, Never> = Task { [call] in
            do throws(RegistryError) {
                let verdict: Verdict = try await perform(call) { report(.success(.granted($0))) }
                report(.success(verdict))
            } catch { report(.failure(error)) }
        }
        await news.wait { heard.withLock { $0 != nil } }
        guard let outcome: Result<Verdict, RegistryError> = heard.withLock({ $0 }) else {
            exchange.cancel()
            throw .cancellation
        }
        let verdict: Verdict = try outcome.get()
        guard case .granted(var grant) = verdict else { return verdict }
        grant.arrival = exchange
        return .granted(grant)
    }

    /// - Parameter early: gets the grant of a small file before its content has arrived.
    private func perform(
        _ call: RegistryCall, early: @escaping @Sendable (HubGrant) -> Void
    ) async throws(RegistryError) -> Verdict {
        let answer: CallResult = try await client.relay(call) { head in
            guard call.method == .get, head.status < 300 else {
                return .collect(limit: Self.maxDrained, truncating: true)
            }
            guard let grant: HubGrant = grant(in: head), let id: String = grant.file.gitID,
                grant.file.size <= HubRevision.maxBytes,
                client.hub.smallFiles[key(id)] == nil || grant.file.size <= Self.maxDrained
            else { return .stop }
            early(grant)
            return .collect(limit: Int(grant.file.size), truncating: true)
        }
        let head: ResponseHead = answer.result.head
        guard head.status < 400 else { return .refused(HubReply(answer.result)) }
        let location: HTTPURL? =
            head.status < 300 ? answer.url : head.first("Location").flatMap { try? answer.url.resolving($0) }
        if let grant: HubGrant = grant(in: head) {
            keepContent(answer, of: grant.file)
            if let location { try keepRedirect(to: location, of: grant) }
            return .granted(grant)
        }
        var next: RegistryCall = call
        if head.status >= 300, let location, location.origin == origin {
            // The redirect of a small file has no size. The request that finds it out may as well bring the file.
            try next.chain.follow(location.description)
            next.method = .get
        } else if head.status < 300, call.method == .get {
            // A chunked response has no length.
            next.method = .head
        } else {
            throw RegistryError(
                .malformedResponse,
                "\(call.url.redacted) lacks a valid commit, size or digest, so it cannot be verified")
        }
        return try await perform(next, early: early)
    }

    /// Nil if the Hub's answer does not identify the file.
    private func grant(in head: ResponseHead) -> HubGrant? {
        func field(_ name: String) -> String? {
            guard name == "Content-Length", head.status >= 300 else { return head.first(name) }
            let id: String? = head.first("X-Linked-ETag")?.filter { $0 != "\"" }
            return id.flatMap { client.hub.smallSizes[key($0)] }.map { "\($0)" }
        }
        guard let commit: String = head.first("X-Repo-Commit"), HubRevision.isGitID(commit),
            commit == revision || !HubRevision.isGitID(revision), let file = HubFile(path: path, describedBy: field)
        else { return nil }
        let hasCertificate: Bool = client.configuration.host(origin.authority).clientCertificateFile != nil
        return HubGrant(commit: commit, file: file, isPublic: access.token == nil && !hasCertificate)
    }

    private func key(_ gitID: String) -> String { SmallFileBundle.key(gitID, in: access.reference.name) }

    private func keepContent(_ answer: CallResult, of file: HubFile) {
        guard let id: String = file.gitID else {
            return client.hub.note(origin, servesFiles: answer.status == 200 && answer.url.origin == origin)
        }
        let body: [UInt8] = answer.result.body
        guard answer.status == 200, GitObject.id(ofBlob: body, expecting: id) == id else { return }
        client.hub.smallFiles.store(body, bytes: body.count, for: key(id))
        client.hub.smallSizes.store(body.count, bytes: key(id).utf8.count, for: key(id))
    }

    private func keepRedirect(to location: HTTPURL, of grant: HubGrant) throws(RegistryError) {
        // A URL that names a branch may lead to other content later.
        guard location.origin != origin || location.path.contains("/\(grant.commit)/") else { return }
        let read = try HubRead(grant.file, at: grant.commit, access)
        var chain: RedirectPolicy = read.call.chain
        guard (try? chain.follow(location.description)) != nil else { return }
        client.redirects.withLock { [chain] in $0.store(chain, for: read.key) }
    }
}
