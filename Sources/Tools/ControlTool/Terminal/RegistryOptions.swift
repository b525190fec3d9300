import ArgumentParser
import ChartPrograms
import ChunkCore
import Glibc
import LinuxSystem
import OCISpec
import RegistryClient
import Settings

/// Options for commands that connect to registries themselves.
package struct RegistryOptions: ParsableArguments {
    package init() {}

    @Flag(name: .customLong("plain-http"), help: "Use HTTP without TLS for the registries in this command.")
    var plainHTTP = false

    @Flag(help: "Do not verify the certificates of the registries in this command.")
    var insecure = false

    @Option(
        help: ArgumentHelp(
            "Credentials file in the format of docker, podman and skopeo, or - for standard input; no other "
                + "credentials are used.",
            valueName: "path"),
        completion: .file())
    var authfile: String?

    /// Standard input can be read only once, and a command may need several clients.
    private static let standardInput: Result<[UInt8], SystemError> = Result { () throws(SystemError) in
        try File(owning: try retrying("dup") { dup(STDIN_FILENO) }).readToEnd(limit: LocalFile.maxSize)
    }

    package func validate() throws {
        if plainHTTP, insecure {
            throw ValidationError("--plain-http has no certificates to verify: omit --insecure")
        }
        if let authfile, authfile != "-", access(authfile, R_OK) != 0 {
            throw ValidationError("--authfile \(authfile): \(String(cString: strerror(errno)))")
        }
    }

    /// A client with the registries of the configuration, and with the user's own logins if the configuration has none.
    /// `images` are arguments of the command line; those that are not references are ignored.
    package func client(_ connection: ConnectionOptions, for images: String...) throws -> RegistryClient {
        Self.client(try configuration(try connection.registrySettings(), for: images))
    }

    func configuration(_ settings: AgentSettings, for images: [String]) throws -> RegistryConfiguration {
        var configuration = try settings.registryConfiguration(userAgent: "chunkctl/\(chunkdVersion)")
        if settings.dockerConfig.isEmpty {
            configuration.loginFiles = Self.loginFiles(Environment.all, user: getuid())
        }
        configuration.useHub(environment: Environment.all)
        if let authfile {
            configuration.credentials =
                authfile == "-" ? .standardInput(try Self.standardInput.get()) : .file(authfile)
        }
        if plainHTTP || insecure {
            for image in images {
                guard let registry = try? Reference(image).registry else { continue }
                var host = configuration.hosts[registry] ?? HostConfiguration()
                host.usesPlainHTTP = plainHTTP
                host.skipsTLSVerification = insecure
                configuration.hosts[registry] = host
            }
        }
        return configuration
    }

    static func client(_ configuration: RegistryConfiguration) -> RegistryClient {
        let temporary: String? = Environment.all["TMPDIR"].flatMap { $0.isEmpty ? nil : $0 }
        return RegistryClient(configuration: configuration, budget: SpaceBudget(directory: temporary ?? "/var/tmp"))
    }

    /// The files in which `docker login`, `podman login` and `skopeo login` store logins (containers-auth.json(5)), in
    /// the order in which podman looks for them.
    static func loginFiles(_ environment: [String: String], user: uid_t) -> [String] {
        if let file = environment["REGISTRY_AUTH_FILE"], !file.isEmpty { return [file] }
        if let directory = environment["DOCKER_CONFIG"], !directory.isEmpty { return [directory + "/config.json"] }
        let home = environment["HOME"] ?? ""
        let running = environment["XDG_RUNTIME_DIR"] ?? "/run/containers/\(user)"
        var files = [running + (environment["XDG_RUNTIME_DIR"] == nil ? "/auth.json" : "/containers/auth.json")]
        files.append((environment["XDG_CONFIG_HOME"] ?? home + "/.config") + "/containers/auth.json")
        files.append(home + "/.docker/config.json")
        return files
    }
}

extension ConnectionOptions {
    /// The configuration for a command that connects to registries. In the chart's pod, the command gets the node's CAs,
    /// proxy, `hosts.toml` files and credential providers, as the agent does. Call it before the first connection.
    func registrySettings() throws -> AgentSettings {
        let pod = PodEnvironment()
        guard pod.isOnNode else { return try self.settings() }
        let forAgent = PodEnvironment.nodeDirectory
        let directory = try pod.nodeDirectoryOnHost.map { try NodeRoot("/host").resolve($0) } ?? forAgent
        for (name, value) in pod.nodeVariables(in: directory) { setenv(name, value, 1) }
        func locate(_ path: inout String) {
            if path.hasPrefix(forAgent + "/") { path = directory + String(path.dropFirst(forAgent.count)) }
        }
        var settings = try self.settings()
        locate(&settings.hostsDirectory)
        locate(&settings.credentials.providerConfig)
        return settings
    }
}
