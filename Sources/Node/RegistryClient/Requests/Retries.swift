import FoundationEssentials
import HTTPTransfer
import OCISpec

extension RegistryClient {
    /// No request is sent again after this time. It is for callers that prefer an error to a long wait. If it is nil,
    /// only the policy counts.
    @TaskLocal package static var retriesEnd: ContinuousClock.Instant?
    /// Sends requests to a registry even while it is skipped for its failures.
    @TaskLocal package static var ignoresCircuit: Bool = false
    /// Counts the responses that ask for fewer requests, so that the caller can see them during the retries.
    @TaskLocal package static var throttled: ThrottleCount?

    /// Repeats `body` while its failures are retriable, the host's budget allows it and attempts are left.
    func retrying<T: Sendable>(
        attempts: Int, _ body: () async throws(CallFailure) -> T
    ) async throws(RegistryError) -> T {
        var attempt = 1
        while true {
            do throws(CallFailure) {
                return try await body()
            } catch {
                attempt += 1
                guard attempt <= attempts, try await waits(for: error, attempt: attempt) else { throw error.error }
            }
        }
    }

    /// Waits before attempt `attempt`; returns false when no further attempt is allowed.
    func waits(for failure: CallFailure, attempt: Int) async throws(RegistryError) -> Bool {
        guard failure.isRetriable, withHealth(failure.origin, nil, { $0.admitRetry() }) else { return false }
        let delay = configuration.retry.delay(
            beforeAttempt: attempt, retryAfter: failure.error.retryAfter, random: UInt64.random(in: 0...UInt64.max))
        if let end = Self.retriesEnd, ContinuousClock.now + delay > end { return false }
        observer(.retry(host: failure.origin.authority, reason: failure.error.reason, delay: delay))
        do {
            try await Task.sleep(for: delay)
        } catch {
            throw RegistryError(.cancelled, "cancelled", transfer: .cancelled)
        }
        return true
    }

    /// Asks the endpoints of a registry in order until one answers. All but the last get one attempt. The error of the
    /// last is thrown. `bypassingCaches` leaves the mirrors out. With `hostsDir` it asks them last, since the
    /// registry itself may be unreachable. `resolving` leaves out the hosts that are not trusted with tags. The mirror's
    /// clients keep containerd's order, and may end earlier: see HostOrder.swift.
    func overEndpoints<T: Sendable>(
        _ registry: String, bypassingCaches: Bool = false, resolving: Bool = false,
        _ body: (Endpoint, _ attempts: Int) async throws(RegistryError) -> T
    ) async throws(RegistryError) -> T {
        var endpoints: [Endpoint] = try await pullEndpoints(of: registry)
        if Self.skipsMirrors { endpoints = endpoints.withoutMirrors }
        if bypassingCaches, !endpoints.contains(where: configuration.keepsOrder) {
            endpoints = endpoints.reversed().filter { !$0.isMirror || $0.route != nil }
        }
        if resolving { endpoints.removeAll { $0.route?.resolves == false } }
        guard let last = endpoints.last else {
            throw RegistryError(.configuration, "hostsDir has no host for this request to \(registry)")
        }
        var refusal: RegistryError?
        for endpoint in endpoints.dropLast() {
            do throws(RegistryError) {
                return try await body(endpoint, 1)
            } catch {
                if error.code == .cancelled || error.code == .localFile { throw error }
                guard configuration.mayGoOn(after: error, at: endpoint, resolving: resolving) else {
                    var left: RegistryError = error
                    left.isLeftToContainerd = true
                    throw left
                }
                if error.code == .unauthorized, endpoint.route != nil { refusal = error }
            }
        }
        do throws(RegistryError) { return try await body(last, max(1, configuration.retry.maxAttempts)) } catch {
            // An anonymous caller has to learn that credentials would help at one of the hosts.
            let isAnonymous: Bool = configuration.credentials == .given(nil, registry: registry)
            throw isAnonymous && error.code != .cancelled ? refusal ?? error : error
        }
    }

    /// Performs a call with its retries and collects the response. A status that is not in `expected` is an error.
    func document(
        _ call: RegistryCall, attempts: Int, limit: Int, expected: Set<Int> = [200]
    ) async throws(RegistryError) -> CallResult {
        let result = try await retrying(attempts: attempts) { () throws(CallFailure) in
            try await perform(
                call,
                sink: TransferSink(
                    head: { head in
                        expected.contains(head.status)
                            ? .collect(limit: limit, truncating: false) : .collect(limit: 16_384, truncating: true)
                    }, body: { _ in .stop }))
        }
        guard expected.contains(result.status) else { throw statusError(call, result) }
        return result
    }

    private struct ErrorBody: Decodable {
        struct Item: Decodable {
            let code: String?
            let message: String?
        }
        let errors: [Item]
    }

    /// The error for a status that ends a call, with the registry's own message (distribution spec "Error codes").
    func statusError(_ call: RegistryCall, _ result: CallResult) -> RegistryError {
        if let other: OriginCall = call.other { return other.explain(result.result.head, result.result.body) }
        let status = result.status
        let code: RegistryError.Code =
            switch status {
            case 401, 403: .unauthorized
            case 404: .notFound
            case 429: .rateLimited
            case 500...: .serverError
            default: .unexpectedStatus
            }
        func error(_ message: String) -> RegistryError {
            configuration.namingUnusableFiles(RegistryError(code, message, status: status), of: call)
        }
        if let hub = call.hub {
            var explained: RegistryError = error(hub.explain(result))
            // A CDN sometimes rejects URLs that the Hub has just signed.
            explained.mayPass = status == 403 && result.url.origin != hub.endpoint.origin
            return explained
        }
        var words = ""
        if let body = try? JSONDecoder().decode(ErrorBody.self, from: Data(result.result.body)),
            let first = body.errors.first
        {
            let text = [first.code, first.message].compactMap { $0 }.joined(separator: ": ")
            words = ": " + OCISpecError.quote(text, limit: 200)
        }
        let advice =
            switch (code, call.operation) {
            case (.unauthorized, _):
                ". Check that credentials for \(call.endpoint.key) are configured and permit this"
            case (.notFound, .manifest): ". \(call.endpoint.key) has no image of this name and tag"
            default: ""
            }
        return error("\(call.method.rawValue) \(result.url.redacted): status \(status)\(words)\(advice)")
    }
}
