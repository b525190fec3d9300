import ChunkCore
import Glibc
import HTTPTransfer
import RegistryClient

extension AgentSettings {
    /// The configuration of a command's `RegistryClient`. Passwords are read from their files (blocking, at most 64 KiB
    /// each).
    /// - Throws: `unreadable` with the key of a password file that cannot be read.
    package func registryConfiguration(userAgent: String) throws(SettingsError) -> RegistryConfiguration {
        var result: RegistryConfiguration = try configuration(userAgent: userAgent, old: nil)
        // Without the setting, only the agent's environment says which endpoint the node's token is for.
        guard !hub.endpoint.isEmpty else { return result }
        result.hub.endpoint = hub.endpoint
        if !hub.tokenFile.isEmpty { result.hub.token = HubTokenSource(.file(hub.tokenFile, isRequired: false)) }
        return result
    }

    /// The configuration of the agent's `RegistryClient`, which also has the kubelet's credentials and the agent's
    /// records. At a reload these are taken from `old`, and so is a password whose file only root can read.
    package func registryConfiguration(
        userAgent: String, keeping old: RegistryConfiguration?
    ) throws(SettingsError) -> RegistryConfiguration {
        var result: RegistryConfiguration = try configuration(userAgent: userAgent, old: old)
        result.hub = hubConfiguration(keeping: old?.hub)
        result.destinationPolicy = old?.destinationPolicy ?? DestinationPolicy(files: Self.containerdConfigs)
        if let old, old.visibility != nil {
            (result.pullCredentials, result.providers) = (old.pullCredentials, old.providers)
            (result.visibility, result.requestCredentials) = (old.visibility, old.requestCredentials)
            result.hub.records = old.hub.records
            return result
        }
        let directory: String = stateDirectory + "/agent"
        let storage: PullCredentialStore.Storage =
            switch credentials.fromPulls {
            case .off: .off
            case .memory: .memory
            case .disk: .disk
            }
        result.pullCredentials = PullCredentialStore(storage, directory: directory)
        result.requestCredentials = PullCredentialStore(
            credentials.fromRequests == .disk ? .disk : .memory, directory: directory, name: "request-credentials.json")
        result.hub.records = HubRecords(directory: directory + "/hub")
        result.visibility = ImageVisibility(directory: directory)
        if !credentials.providerConfig.isEmpty, !credentials.providerBinDirectory.isEmpty {
            result.providers = CredentialProviders(
                configPath: credentials.providerConfig, binDirectory: credentials.providerBinDirectory)
        }
        return result
    }

    /// Where the agent finds containerd's switches: the chart's copy of them, or else a host's own file.
    private static var containerdConfigs: [String] {
        getenv("CONTAINERD_CONFIG").map { [String(cString: $0)] }
            ?? ["/etc/chunkd/node/containerd.toml", "/etc/containerd/config.toml"]
    }

    private func hubConfiguration(keeping old: HubConfiguration?) -> HubConfiguration {
        var result: HubConfiguration = HubConfiguration()
        result.endpoint = hub.endpoint.isEmpty ? hub.environment.endpoint : hub.endpoint
        if !hub.tokenFile.isEmpty {
            result.token = HubTokenSource(.file(hub.tokenFile, isRequired: true)).loaded(keeping: old?.token)
        } else if hub.environment.endpoint.map(result.isEndpoint) != false {
            // The environment's token belongs to the environment's endpoint.
            result.token = hub.environment.source()?.loaded(keeping: old?.token)
        }
        return result
    }

    private func configuration(
        userAgent: String, old: RegistryConfiguration?
    ) throws(SettingsError) -> RegistryConfiguration {
        var hosts: [String: HostConfiguration] = [:]
        for registry in registries {
            func given(_ text: String) -> String? { text.isEmpty ? nil : text }
            var host = HostConfiguration(
                usesPlainHTTP: registry.plainHTTP, skipsTLSVerification: registry.insecure, mirrors: registry.mirrors,
                caFile: given(registry.caFile), clientCertificateFile: given(registry.clientCert),
                clientKeyFile: given(registry.clientKey), tokenServers: registry.tokenServers)
            if !registry.username.isEmpty {
                // The file is read now, while chunkd may still be root, and whenever it changes.
                let file = PasswordFile(username: registry.username, path: registry.passwordFile)
                host.passwordFile = file
                let before = old?.hosts[registry.host.lowercased()]
                if let before, before.passwordFile == file, access(file.path, R_OK) != 0, errno == EACCES {
                    host.credential = before.credential
                } else {
                    host.credential = .password(username: file.username, password: try Self.password(of: registry))
                }
            }
            hosts[registry.host.lowercased()] = host
        }
        var result: RegistryConfiguration = RegistryConfiguration(
            hosts: hosts, loginFiles: dockerConfig.isEmpty ? [] : [dockerConfig],
            registriesDirectory: registriesDirectory.isEmpty ? nil : registriesDirectory, userAgent: userAgent,
            // The scheduler limits its own range requests, so the first two limits only have to stay above what it allows
            // two repositories. Eight additional connections are for manifests, while readers use all of theirs.
            limits: TransferLimits(
                onDemandPerOrigin: (fetch.isParallelAutomatic ? 2 * Fetch.maxRequests : 0) + fetch.parallel + 8,
                prefetchPerOrigin: (fetch.isParallelAutomatic ? 2 * Fetch.maxRequests : 0) + fetch.parallel + 8,
                bulkPerOrigin: fetch.isParallelAutomatic ? 2 * fetch.parallel : max(1, fetch.parallel / 2),
                maxIdleConnections: max(32, 2 * Fetch.maxRequests)),
            proxy: ProxySettings(
                http: proxy.http.isEmpty ? nil : proxy.http, https: proxy.https.isEmpty ? nil : proxy.https,
                noProxy: proxy.noProxy.split { $0 == "," || $0.isWhitespace }.map(String.init)))
        if !hostsDirectory.isEmpty { result.routes = HostRoutes(path: hostsDirectory) }
        result.mirrorPort = mirror.listen.port
        return result
    }

    private static func password(of registry: RegistrySettings) throws(SettingsError) -> String {
        let text: String
        do throws(SettingsError) {
            text = try SettingsLoader.read(
                registry.passwordFile, mayBeMissing: false, what: "password", limit: 64 << 10)
        } catch {
            throw SettingsError(
                .unreadable, key: "registries.\(registry.host).passwordFile", origin: error.origin, error.message)
        }
        return TextFile(text: text).value
    }
}
