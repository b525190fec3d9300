import HTTPTransfer
import OCISpec

extension Endpoint {
    /// The settings of an endpoint that comes from `hostsDir`. Requests to it follow containerd's rules.
    struct Route: Hashable, Sendable {
        /// The registry that the image names.
        let registry: String
        /// The path that precedes repository names.
        let apiPath: String
        let security: TransferSecurity
        let headers: [String: [String]]
        /// Whether the host has headers or client certificates that this client must not use.
        let lacksSecrets: Bool
        /// Whether the host is trusted to resolve tags.
        let resolves: Bool
        /// Whether no address was written for it, so that the scheme of a local registry has to be detected.
        let isImplicit: Bool
    }
}

extension RegistryConfiguration {
    /// The endpoints that `hostsDir` gives a capability for a registry, in order, without chunkd's own mirror. Nil when
    /// there is no `hostsDir`.
    func routedEndpoints(of registry: String, for capability: String) throws(RegistryError) -> [Endpoint]? {
        guard let routes else { return nil }
        if servesOthers, let problem = routes.unknownHosts(of: registry) {
            throw RegistryError(.configuration, "containerd's hosts for \(registry) are unknown: \(problem)")
        }
        var endpoints: [Endpoint] = []
        for host in routes.hosts(of: registry) where host.settings.can(capability) {
            if let mirrorPort, host.settings.isLoopback(port: mirrorPort) { continue }
            let endpoint: Endpoint = try self.endpoint(host, of: registry)
            // Many files describe the registry in a `[host]` table. The implicit server would repeat it without these
            // settings, and its error would hide the registry's answer.
            let isRepeated: Bool =
                host.settings.address.isEmpty
                && endpoints.contains { !$0.isMirror && $0.route?.apiPath == "/v2" && $0.route?.resolves == true }
            if !isRepeated { endpoints.append(endpoint) }
        }
        return endpoints
    }

    private func endpoint(_ host: HostRoutes.Host, of registry: String) throws(RegistryError) -> Endpoint {
        let settings: RegistryHosts.Host = host.settings
        let own: HTTPURL.Origin = try origin(of: registry).origin
        var origin: HTTPURL.Origin = settings.url?.origin ?? own
        let isDockerHub: Bool = DockerHub.aliases.contains(registry) && origin.authority == DockerHub.authority
        let isRegistry: Bool = origin.authority == own.authority || isDockerHub
        let key: String = isRegistry ? registry : origin.authority
        if entry(key)?.usesPlainHTTP == true { origin = HTTPURL.origin(.http, authority: origin.authority) ?? origin }
        // containerd does not verify the certificate of a local registry for which no address is written.
        let isLocal: Bool = settings.address.isEmpty && mayBePlain(registry)
        // Client certificates and headers are the node's credentials. libcurl takes only one certificate.
        let usesSecrets: Bool = actsForNode || hasHostsKey
        let client: RegistryHosts.Client? = usesSecrets ? settings.clients.first : nil
        var security: TransferSecurity = TransferSecurity(
            isVerified: !(isLocal || settings.skipsVerification == true),
            clientCertificateFile: client?.certificateFile,
            clientKeyFile: client.flatMap { $0.keyFile.isEmpty ? nil : $0.keyFile })
        security.authorities = host.authorities
        let route: Endpoint.Route = Endpoint.Route(
            registry: registry, apiPath: settings.apiPath, security: security,
            headers: usesSecrets ? settings.headers : [:], lacksSecrets: settings.hasSecrets && !usesSecrets,
            resolves: settings.can("resolve"), isImplicit: settings.address.isEmpty)
        return Endpoint(key: key, origin: origin, prefix: "", isMirror: !isRegistry, route: route)
    }

    /// TLS for a host that is reached from a route, also by a redirect or as its token server. chunkd's own settings
    /// for the host take precedence.
    func security(_ key: String, route: Endpoint.Route?) -> TransferSecurity {
        let own: TransferSecurity = security(key)
        guard var merged = route?.security else { return own }
        if own.caFile != nil || !own.isVerified || host(key).addedCAFile != nil {
            (merged.isVerified, merged.caFile, merged.authorities) = (own.isVerified, own.caFile, nil)
        }
        if own.clientCertificateFile != nil {
            (merged.clientCertificateFile, merged.clientKeyFile) = (own.clientCertificateFile, own.clientKeyFile)
        }
        return merged
    }
}
