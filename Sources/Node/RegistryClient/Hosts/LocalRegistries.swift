import HTTPTransfer
import LinuxSystem
import OCISpec

/// Lets a registry on this machine speak plain HTTP without configuration, as docker and containerd do. This holds for
/// `localhost`, 127.0.0.0/8 and ::1 only, and never if the host has a configuration. No login is sent to such a
/// registry, since any user of this machine may listen there while it is away.
extension RegistryConfiguration {
    /// Whether a registry is on this machine and has no configuration that says how to reach it.
    package func mayBePlain(_ registry: String) -> Bool {
        guard let origin = try? origin(of: registry).origin else { return false }
        return origin.scheme == .https && RedirectPolicy.literalScope(origin) == .loopback && hosts[registry] == nil
            && host(registry) == HostConfiguration()
    }
}

extension RegistryClient {
    /// The registry's own endpoint, with the settings that `hostsDir` has for it.
    func origin(of registry: String) async throws(RegistryError) -> Endpoint {
        let routed: Endpoint? = try configuration.routedEndpoints(of: registry, for: "push")?.first { !$0.isMirror }
        if let routed { return await asSpoken(routed) }
        return await asSpoken(try configuration.origin(of: registry))
    }

    /// The endpoints for pulls, in order: the mirrors, then the registry.
    func pullEndpoints(of registry: String) async throws(RegistryError) -> [Endpoint] {
        var out: [Endpoint] = []
        for endpoint in try configuration.pullEndpoints(of: registry) { out.append(await asSpoken(endpoint)) }
        return out
    }

    /// The endpoint as it is, or with plain HTTP if it is on this machine and speaks no TLS.
    private func asSpoken(_ endpoint: Endpoint) async -> Endpoint {
        let key = endpoint.key
        guard endpoint.origin.scheme == .https, endpoint.route?.isImplicit != false, configuration.mayBePlain(key),
            let plain = HTTPURL.origin(.http, authority: key)
        else { return endpoint }
        var isPlain = localRegistries.withLock { $0[key] }
        if isPlain == nil {
            // A failing mirror is not asked, because readers would wait for the answer.
            if endpoint.isMirror, withHealth(endpoint.origin, nil, { $0.isOpen }) { return endpoint }
            isPlain = await isPlainHTTP(endpoint.origin, plain)
            localRegistries.withLock { known in
                if known.count >= Self.maxLocalRegistries { known = [:] }
                known[key] = isPlain
            }
        }
        guard isPlain == true else { return endpoint }
        var detected: Endpoint = endpoint
        (detected.origin, detected.mayHaveLogin) = (plain, false)
        return detected
    }

    /// Limit of remembered local registries. Callers of the mirror can name any port.
    private static var maxLocalRegistries: Int { 256 }

    /// Whether the server refuses TLS and answers plain HTTP as a registry does; nil while it does not answer at all.
    private func isPlainHTTP(_ secure: HTTPURL.Origin, _ plain: HTTPURL.Origin) async -> Bool? {
        do throws(TransferError) {
            _ = try await ping(secure)
            return false
        } catch {
            if error.code == .certificate { return false }
            guard error.code == .tls else { return nil }
        }
        do throws(TransferError) { return [200, 401].contains(try await ping(plain)) } catch { return nil }
    }

    private func ping(_ origin: HTTPURL.Origin) async throws(TransferError) -> Int {
        var timeouts = configuration.timeouts
        timeouts.total = .seconds(5)
        let request = TransferRequest(
            url: "\(origin)/v2/", headers: [("User-Agent", configuration.userAgent)], timeouts: timeouts)
        let sink = TransferSink(head: { _ in .collect(limit: 1024, truncating: true) }, body: { _ in .stop })
        return try await transfers.perform(request, sink: sink).head.status
    }

    /// Fails a call when the endpoint asks for a login but may not get one. On a route it gets the credentials of
    /// the pull, which containerd has sent it already, and never the configured ones.
    func refuseLogin(_ call: RegistryCall, _ result: TransferResult) throws(CallFailure) {
        guard result.head.status == 401, !call.endpoint.mayHaveLogin, call.endpoint.route == nil else { return }
        let key = call.endpoint.key
        throw failure(
            call,
            RegistryError(
                .unauthorized,
                "\(key) requires credentials but does not use TLS, so none were sent. To send them unencrypted, set "
                    + "registries.\(key).plainHTTP: true in chunkd's configuration", status: 401))
    }
}
