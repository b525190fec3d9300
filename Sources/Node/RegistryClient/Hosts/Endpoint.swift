import HTTPTransfer
import OCISpec

/// An endpoint for a repository: the registry itself or a mirror of it.
struct Endpoint: Hashable, Sendable {
    /// `HOST[:PORT]` as configuration and credentials name it.
    let key: String
    var origin: HTTPURL.Origin
    /// The prefix of the repository: a mirror `https://HOST/PREFIX` keeps `REPO` as `PREFIX/REPO`.
    let prefix: String
    let isMirror: Bool
    /// Whether it may get a login. False for a registry that was found to speak plain HTTP: see LocalRegistries.swift.
    var mayHaveLogin = true
    /// Nil unless it comes from `hostsDir`.
    var route: Route?
    /// The endpoint that redirected a request to this one, if that is how it was reached.
    var redirectedFrom: String?

    /// The repository's name at this endpoint.
    func repository(_ name: String) -> String { prefix.isEmpty ? name : prefix + "/" + name }

    /// The URL of `/v2/<target>`; nil when the target has a character that is not allowed in a URL.
    func url(_ target: String) -> HTTPURL? {
        guard let route else { return HTTPURL(origin: origin, target: "/v2/" + target) }
        // A cache of several registries tells them apart by `ns`.
        let registry: String = HTTPURL.encodeQueryValue(DockerHub.normalized(route.registry))
        let namespace: String = (target.contains("?") ? "&ns=" : "?ns=") + registry
        return HTTPURL(origin: origin, target: route.apiPath + "/" + target + (isMirror ? namespace : ""))
    }
}

extension RegistryConfiguration {
    /// The entry of `hosts` for a host. For Docker Hub, the entries of all its spellings together.
    func entry(_ key: String) -> HostConfiguration? {
        let entries: [HostConfiguration] = DockerHub.spellings(of: key).compactMap { hosts[$0] }
        return entries.first.map { entries.dropFirst().reduce($0) { $0.completed(by: $1) } }
    }

    /// The directories of `registriesDirectory` that may have a host's files, in order of precedence.
    func directories(of key: String) -> [String] {
        guard let registriesDirectory else { return [] }
        return DockerHub.spellings(of: key).map { registriesDirectory + "/" + $0 }
    }

    /// The configuration of a host, the per-registry files included. Unreadable ones are left out, since the host may
    /// not need them; `tlsProblems` names them.
    func host(_ key: String) -> HostConfiguration {
        var host = entry(key) ?? HostConfiguration()
        if DockerHub.aliases.contains(key) { host.tokenServers.append(DockerHub.tokenServer) }
        for directory in directories(of: key) {
            if host.caFile == nil { host.addedCAFile = host.addedCAFile ?? LocalFile.existing(directory + "/ca.crt") }
            guard host.clientCertificateFile == nil else { continue }
            host.clientCertificateFile = LocalFile.existing(directory + "/client.crt")
            host.clientKeyFile = LocalFile.existing(directory + "/client.key")
        }
        if case .given = credentials {
            host.clientCertificateFile = nil
            host.clientKeyFile = nil
        }
        return host
    }

    /// TLS for a host, without its `addedCAFile`, which has to be read.
    func security(_ key: String) -> TransferSecurity {
        let host = host(key)
        return TransferSecurity(
            isVerified: !host.skipsTLSVerification, caFile: host.caFile,
            clientCertificateFile: host.clientCertificateFile, clientKeyFile: host.clientKeyFile)
    }

    /// The registry's own endpoint.
    func origin(of registry: String) throws(RegistryError) -> Endpoint {
        guard OriginKind(registry: registry) == .registry else {
            let reason: String =
                registry == Reference.hubRegistry
                ? "hf:// repositories can only be read"
                : "to see the files of an s3:// reference, mount it"
            throw RegistryError(.configuration, "this needs an OCI registry: \(reason)")
        }
        let scheme: HTTPURL.Scheme = entry(registry)?.usesPlainHTTP == true ? .http : .https
        let authority = registry == DockerHub.name ? DockerHub.authority : registry
        guard let origin = HTTPURL.origin(scheme, authority: authority) else {
            throw RegistryError(.configuration, "registry \(OCISpecError.quote(registry)) is not HOST[:PORT]")
        }
        return Endpoint(key: registry, origin: origin, prefix: "", isMirror: false)
    }

    /// The endpoints for pulls, in order: the mirrors, then the registry. chunkd's own `mirrors` replace those of
    /// `hostsDir`. Never empty.
    func pullEndpoints(of registry: String) throws(RegistryError) -> [Endpoint] {
        guard usesMirrors else {
            let own = try origin(of: registry)
            return [try routedEndpoints(of: registry, for: "resolve")?.first { !$0.isMirror } ?? own]
        }
        var out: [Endpoint] = []
        for mirror in entry(registry)?.mirrors ?? [] { out.append(try self.mirror(mirror, of: registry)) }
        guard let routed = try routedEndpoints(of: registry, for: "pull") else {
            return out + [try origin(of: registry)]
        }
        out += out.isEmpty ? routed : Array(routed.suffix(1))
        guard !out.isEmpty else { throw RegistryError(.configuration, "hostsDir has no host to pull \(registry) from") }
        return out
    }

    private func mirror(_ text: String, of registry: String) throws(RegistryError) -> Endpoint {
        let hasScheme = text.lowercased().hasPrefix("http://") || text.lowercased().hasPrefix("https://")
        let key = text.prefix { $0 != "/" }.lowercased()
        let scheme: HTTPURL.Scheme = entry(key)?.usesPlainHTTP == true ? .http : .https
        do throws(OCISpecError) {
            let url = try HTTPURL(hasScheme ? text : scheme.rawValue + "://" + text)
            var prefix = url.target[...]
            while prefix.hasPrefix("/") { prefix = prefix.dropFirst() }
            while prefix.hasSuffix("/") { prefix = prefix.dropLast() }
            guard prefix.isEmpty || Reference.isRepository(String(prefix)) else {
                throw OCISpecError(.invalidURL, "path \(OCISpecError.quote(prefix)) is not a repository prefix")
            }
            return Endpoint(key: url.origin.authority, origin: url.origin, prefix: String(prefix), isMirror: true)
        } catch {
            throw RegistryError(
                .configuration, "mirror \(OCISpecError.quote(text)) of \(registry): \(error.message)")
        }
    }
}

extension RegistryConfiguration {
    /// `http(s)://HOST[:PORT]` of a registry itself.
    package func url(of registry: String) throws(RegistryError) -> String {
        try origin(of: registry).origin.description
    }
}

extension HTTPURL.Origin {
    /// `HOST[:PORT]` without a default port: the key of configuration and credentials.
    var authority: String { host + (port == scheme.defaultPort ? "" : ":\(port)") }
}
