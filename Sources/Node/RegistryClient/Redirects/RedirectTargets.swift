import HTTPTransfer
import LinuxSystem
import OCISpec
import Synchronization

extension RegistryCall {
    /// The repository that a URL of the distribution API names; nil for other URLs, such as those of an object store.
    static func repository(in url: HTTPURL) -> String? {
        let names: [Substring] = url.target.prefix { $0 != "?" }.split(separator: "/")
        guard names.first == "v2",
            let end = names.dropLast().lastIndex(where: { ["blobs", "manifests", "referrers", "tags"].contains($0) })
        else { return nil }
        let name: String = names[1..<end].joined(separator: "/")
        return Reference.isRepository(name) ? name : nil
    }
}

extension RegistryConfiguration {
    /// The key for authentication at a host to which a call was redirected.
    ///
    /// It is always anonymous. The redirect chooses host and repository, so with that host's configured credentials any
    /// registry could make the client read or overwrite private images there.
    func tokenKey(at url: HTTPURL, after call: RegistryCall) -> TokenKey {
        let origin: HTTPURL.Origin = url.origin
        let name: String = origin.authority == DockerHub.authority ? DockerHub.name : origin.authority
        var endpoint: Endpoint = Endpoint(key: name, origin: origin, prefix: "", isMirror: false)
        endpoint.redirectedFrom = call.endpoint.key
        endpoint.mayHaveLogin = false
        guard let repository = RegistryCall.repository(in: url) else {
            return TokenKey(endpoint: endpoint, scopes: call.scopes)
        }
        let actions: String = call.scopes.contains { $0.hasSuffix(",push") } ? "pull,push" : "pull"
        return TokenKey(endpoint: endpoint, scopes: ["repository:\(repository):\(actions)"])
    }
}

/// The system's CAs together with those of a file. Thread-safe.
final class AuthorityBundles: Sendable {
    private struct Loaded {
        let stamps: [FileStamp?]
        let authorities: ExtendedAuthorities
    }

    /// By the path of the file, so there are as many as the configuration names.
    private let loaded: Mutex<[String: Loaded]> = Mutex([:])

    /// The bundle for a file, read again when that or the system's bundle has changed.
    func authorities(with caFile: String) async -> ExtendedAuthorities {
        let stamps: [FileStamp?] = [FileStamp(path: caFile), FileStamp(path: ExtendedAuthorities.systemFile)]
        if let known = loaded.withLock({ $0[caFile] }), known.stamps == stamps { return known.authorities }
        let authorities: ExtendedAuthorities = await onOwnThread {
            ExtendedAuthorities([(try? LocalFile.read(caFile)) ?? []])
        }
        loaded.withLock { $0[caFile] = Loaded(stamps: stamps, authorities: authorities) }
        return authorities
    }
}

extension RegistryClient {
    /// TLS for one host of a call, and the name under which its settings are configured.
    func security(for origin: HTTPURL.Origin, in call: RegistryCall) async -> (TransferSecurity, key: String) {
        let configuration: RegistryConfiguration = configuration
        let endpoint: Endpoint = call.endpoint
        // Another port of the registry's host uses the registry's settings, unless it has its own.
        let sharesHost: Bool = origin.host == endpoint.origin.host && configuration.hosts[origin.authority] == nil
        let key: String = sharesHost ? endpoint.key : origin.authority
        var security: TransferSecurity = configuration.security(key, route: endpoint.route)
        if call.hub?.isExclusive == true || call.other?.isExclusive == true {
            (security.clientCertificateFile, security.clientKeyFile) = (nil, nil)
        }
        guard origin.scheme == .https, security.isVerified, security.caFile == nil, security.authorities == nil else {
            return (security, key)
        }
        // An object store or token server that the registry names may have a certificate of the registry's CA.
        for name in [key, endpoint.key, endpoint.redirectedFrom].compactMap({ $0 }) {
            let host: HostConfiguration = configuration.host(name)
            guard let file: String = host.caFile ?? host.addedCAFile else { continue }
            security.authorities = await authorityBundles.authorities(with: file)
            break
        }
        return (security, key)
    }
}
