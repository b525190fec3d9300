import ChunkCore
import HTTPTransfer
import OCISpec

/// What `chunkctl doctor` finds out about the node's Hub. Each check is nil if it does not apply.
package struct HubExamination: Sendable {
    package let endpoint: String
    package var answer: Result<Void, RegistryError>?
    package var token: Result<Void, RegistryError>?
    /// The host that served the first byte of a large file.
    package var files: Result<String, RegistryError>?
}

extension RegistryClient {
    /// Whether a setting or a variable names a Hub or a token for it.
    package var isHubConfigured: Bool { configuration.hub.endpoint != nil || configuration.hub.token?.exists == true }

    /// Asks once each: the endpoint, for the token's account, and for a file of one of these repositories.
    package func examineHub(using repositories: [Reference]) async -> HubExamination {
        var found = HubExamination(endpoint: configuration.hub.endpoint ?? HubEndpoint.standard)
        await Self.$retriesEnd.withValue(.now) {
            do throws(RegistryError) {
                guard let anyone = try? Reference("hf://account") else { return }
                let access: HubAccess = try await hubAccess(to: anyone)
                (found.answer, found.token) = try await examineAccount(access)
            } catch { found.answer = .failure(error) }
            guard case .success? = found.answer else { return }
            for repository in repositories where found.files == nil { found.files = await examineFile(of: repository) }
        }
        return found
    }

    private func examineAccount(
        _ access: HubAccess
    ) async throws(RegistryError) -> (Result<Void, RegistryError>, token: Result<Void, RegistryError>?) {
        let url: HTTPURL = try RegistryError.wrapping(access.reference) { () throws(OCISpecError) in
            try HTTPURL("\(access.endpoint)/api/whoami-v2")
        }
        let result: CallResult
        do throws(CallFailure) {
            result = try await perform(access.call(url, .ping), sink: .collecting(limit: 1 << 20))
        } catch {
            throw error.error
        }
        // A mirror may not know accounts.
        guard let token: HubToken = access.token, [200, 401].contains(result.status) else { return (.success(()), nil) }
        if result.status == 200 { return (.success(()), .success(())) }
        let reason: String = (result.result.head.first("X-Error-Message") ?? "status 401").replacing(
            token.value, with: "[token]")
        return (
            .success(()),
            .failure(RegistryError(.unauthorized, "\(token) is rejected: \(OCISpecError.quote(reason, limit: 200))"))
        )
    }

    private func examineFile(of repository: Reference) async -> Result<String, RegistryError>? {
        guard let (digest, location) = await configuration.hub.records.largeFile(of: repository.name),
            let path = location.path
        else { return nil }
        do throws(RegistryError) {
            let access: HubAccess = try await hubAccess(to: repository, at: location)
            var call: RegistryCall = try HubRead(path, id: digest, size: location.size, at: location.commit, access)
                .call
            (call.range, call.reusesRedirect) = (0..<1, false)
            let sink = TransferSink(head: { _ in .collect(limit: 1, truncating: true) }, body: { _ in .stop })
            let result: CallResult
            do throws(CallFailure) { result = try await perform(call, sink: sink) } catch { throw error.error }
            if result.status < 300 { return .success(result.url.origin.authority) }
            // The node itself may have no access to this model, which says nothing about the CDN.
            return result.url.origin == access.endpoint.origin ? nil : .failure(statusError(call, result))
        } catch { return .failure(error) }
    }
}
