import HTTPTransfer

/// The configuration of a `RegistryClient`. A plain value: files and YAML are read elsewhere. Only credentials and
/// per-registry files are read by the client, when a registry is first used.
package struct RegistryConfiguration: Sendable {
    /// The configuration of each registry, by `HOST[:PORT]` in lower case as in references.
    package var hosts: [String: HostConfiguration]
    /// Files that `docker login`, `podman login` and `skopeo login` write. The first file with a login for a registry
    /// counts. Files may be missing.
    package var loginFiles: [String]
    /// Directory of per-registry files, `DIR/HOST[:PORT]/{auth.json,username,password,ca.crt,client.crt,client.key}`;
    /// nil for none.
    package var registriesDirectory: String?
    /// Sent as `User-Agent`.
    package var userAgent: String
    package var timeouts: TransferTimeouts
    /// Directory of the `docker-credential-*` programs; nil to look in PATH.
    package var credentialHelperDirectory: String?
    /// How long a credential helper may run.
    package var credentialHelperTimeout: Duration
    package var limits: TransferLimits
    package var proxy: ProxySettings
    package var retry: RetryPolicy
    /// The credentials that may be sent to registries.
    package var credentials = Credentials.configured
    /// containerd's hosts for each registry; nil without `hostsDir`.
    package var routes: HostRoutes?
    /// The loopback port of chunkd's own mirror, which is never used as an endpoint.
    package var mirrorPort: Int?
    /// The agent's stores. They are references, shared by the agent and its mirror, and by successive configurations.
    package var pullCredentials: PullCredentialStore?
    package var requestCredentials: PullCredentialStore?
    package var providers: CredentialProviders?
    package var visibility: ImageVisibility?
    package var destinationPolicy: DestinationPolicy?
    package var hub: HubConfiguration = HubConfiguration()
    /// Whether requests are made for other processes, as the mirror's are. They never carry credentials of pulls or of
    /// plugins.
    package var servesOthers: Bool = false
    /// False if pulls ask only the registry itself.
    package var usesMirrors: Bool = true
    /// Whether that process has sent the hosts key, and so has the headers and client certificates of `routes` itself.
    var hasHostsKey: Bool = false

    /// Whether requests may carry everything with which containerd and the kubelet authenticate.
    var actsForNode: Bool { !servesOthers && credentials == .configured }
    var hasKubeletCredentials: Bool { providers != nil || (pullCredentials?.storage ?? .off) != .off }

    /// The source of credentials.
    package enum Credentials: Sendable, Equatable {
        /// All sources that this configuration names.
        case configured
        /// Only this file, in the form of `loginFiles`.
        case file(String)
        /// Only this content of such a file, which was read from standard input.
        case standardInput([UInt8])
        /// Only this credential, and only for this registry; nil for no credential at all. Client certificates are
        /// credentials too, so they are not used.
        case given(RegistryCredential?, registry: String)
    }

    package init(
        hosts: [String: HostConfiguration] = [:], loginFiles: [String] = [], registriesDirectory: String? = nil,
        userAgent: String = "chunkd/dev", timeouts: TransferTimeouts = TransferTimeouts(),
        credentialHelperDirectory: String? = nil, credentialHelperTimeout: Duration = .seconds(10),
        limits: TransferLimits = TransferLimits(),
        proxy: ProxySettings = ProxySettings(), retry: RetryPolicy = RetryPolicy()
    ) {
        self.hosts = hosts
        self.loginFiles = loginFiles
        self.registriesDirectory = registriesDirectory
        self.userAgent = userAgent
        self.timeouts = timeouts
        self.credentialHelperDirectory = credentialHelperDirectory
        self.credentialHelperTimeout = credentialHelperTimeout
        self.limits = limits
        self.proxy = proxy
        self.retry = retry
    }
}

/// The configuration of one registry host.
package struct HostConfiguration: Sendable, Equatable {
    /// Whether to use plain HTTP instead of HTTPS. Never guessed, except for registries on this machine: see
    /// LocalRegistries.swift.
    package var usesPlainHTTP: Bool
    /// Accepts any TLS certificate. For tests and emergencies.
    package var skipsTLSVerification: Bool
    /// Registries that are asked before this one for pulls, in order: `HOST[:PORT]` or `http(s)://HOST[:PORT]`. A
    /// mirror's own configuration is looked up by its host; a scheme written here wins over `usesPlainHTTP`.
    package var mirrors: [String]
    /// Takes precedence over every source of credentials except `passwordFile`.
    package var credential: RegistryCredential?
    /// The file of the password, read again when it changes. `credential` is used while this user may not read the
    /// file.
    package var passwordFile: PasswordFile?
    /// CAs that are trusted instead of the system's.
    package var caFile: String?
    /// CAs that are trusted in addition to the system's: the host's `ca.crt`, unless it has a `caFile`.
    var addedCAFile: String?
    package var clientCertificateFile: String?
    package var clientKeyFile: String?
    /// Token servers (`HOST[:PORT]`) that may get this registry's credentials, in addition to its own host.
    package var tokenServers: [String]

    package init(
        usesPlainHTTP: Bool = false, skipsTLSVerification: Bool = false, mirrors: [String] = [],
        credential: RegistryCredential? = nil, caFile: String? = nil, clientCertificateFile: String? = nil,
        clientKeyFile: String? = nil, tokenServers: [String] = []
    ) {
        self.usesPlainHTTP = usesPlainHTTP
        self.skipsTLSVerification = skipsTLSVerification
        self.mirrors = mirrors
        self.credential = credential
        self.caFile = caFile
        self.clientCertificateFile = clientCertificateFile
        self.clientKeyFile = clientKeyFile
        self.tokenServers = tokenServers
    }

    /// Fills in what is not set from another entry for the same registry. Settings that belong together are taken
    /// together, so one entry's `plainHTTP` or `insecure` never overrides another's `caFile`.
    func completed(by other: HostConfiguration) -> HostConfiguration {
        var host: HostConfiguration = self
        if !usesPlainHTTP, !skipsTLSVerification, caFile == nil {
            (host.usesPlainHTTP, host.skipsTLSVerification) = (other.usesPlainHTTP, other.skipsTLSVerification)
            host.caFile = other.caFile
        }
        if clientCertificateFile == nil {
            (host.clientCertificateFile, host.clientKeyFile) = (other.clientCertificateFile, other.clientKeyFile)
        }
        if credential == nil, passwordFile == nil {
            (host.credential, host.passwordFile) = (other.credential, other.passwordFile)
        }
        if mirrors.isEmpty { host.mirrors = other.mirrors }
        host.tokenServers += other.tokenServers
        return host
    }
}

/// A login whose password is in a file of its own.
package struct PasswordFile: Sendable, Equatable {
    package var username: String
    package var path: String

    package init(username: String, path: String) {
        self.username = username
        self.path = path
    }
}

/// A credential for a registry. Its description never shows the secret.
package enum RegistryCredential: Sendable, Hashable, CustomStringConvertible, CustomDebugStringConvertible {
    case password(username: String, password: String)
    /// An OAuth2 refresh token (docker's `identitytoken`), exchanged at the token server.
    case identityToken(String)
    /// A ready bearer token (docker's `registrytoken`).
    case bearer(String)

    package var description: String {
        switch self {
        case .password(let username, _): "password of \(username)"
        case .identityToken: "identity token"
        case .bearer: "bearer token"
        }
    }
    package var debugDescription: String { description }
}
