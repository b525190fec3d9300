import ArgumentParser
import LinuxSystem
import NodePlan
import OCISpec
import RegistryClient
import Settings

struct MirrorCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "mirror", abstract: "Make containerd pull OCI images through chunkd, from peers first.",
        discussion: """
            EXAMPLES:
              chunkctl mirror install
              chunkctl mirror status
              chunkctl mirror remove

            containerd needs the path of its registry hosts directory: config_path = "/etc/containerd/certs.d" in the \
            registry section of its CRI plugin. It picks up changes automatically.
            """,
        subcommands: [
            InstallMirrorCommand.self, RemoveMirrorCommand.self, MirrorStatusCommand.self, DeriveMirrorCommand.self,
            RelayMirrorCommand.self, RestoreHostsCommand.self, CopyHostsCommand.self,
        ])
}

/// The common options of these commands.
struct MirrorOptions: ParsableArguments {
    @Option(
        help: ArgumentHelp(
            "Registry, HOST[:PORT]; may be repeated (default: mirror.registries).", valueName: "host"))
    var registry: [String] = []

    @Option(help: ArgumentHelp("containerd's registry hosts directory.", valueName: "path"))
    var certsDir = "/etc/containerd/certs.d"

    func validate() throws {
        guard certsDir.hasPrefix("/") else { throw ValidationError("--certs-dir: expected an absolute path") }
    }

    /// The given registries, in the form that references have.
    func names() throws -> [String] {
        try registry.map { name in
            if name == MirrorRequest.everyRegistry { return RegistryHosts.defaultDirectory }
            do { return try Reference(registry: name, repository: "a").registry } catch {
                throw ValidationError("--registry: expected HOST[:PORT], found \(OCISpecError.quote(name))")
            }
        }
    }

    /// The directories for `mirror.registries`. That of `*` is `_default`.
    static func directories(_ settings: AgentSettings) -> [String] {
        settings.mirror.registries.map { $0 == MirrorRequest.everyRegistry ? RegistryHosts.defaultDirectory : $0 }
    }

    /// Whether chunkd answers for the registries of a directory.
    static func isMirrored(_ name: String, _ settings: AgentSettings) -> Bool {
        directories(settings).contains { $0 == name || $0 == RegistryHosts.defaultDirectory }
    }

    /// The mirror's table in a file.
    static func table(_ settings: AgentSettings) -> RegistryHosts.Host {
        let resolvesTags = settings.snapshotter.enabled || settings.cluster.tagFallback > .zero
        return RegistryHosts.Host(
            address: "http://\(settings.mirror.listen)", capabilities: resolvesTags ? ["pull", "resolve"] : ["pull"])
    }

    /// The hosts directory, with what chunkd's settings say about these registries.
    /// - Parameter caDirectory: the prefix under which containerd finds the files of `caFile`.
    func hosts(for registries: [String], _ settings: AgentSettings, caDirectory: String = "") throws -> NodeHosts {
        var settings = settings
        // The files have no login, so no password is read.
        for index in settings.registries.indices { settings.registries[index].username = "" }
        let configuration = try settings.registryConfiguration(userAgent: "chunkctl")
        var hosts = NodeHosts(certsDir)
        for registry in registries {
            // For a registry on this machine, containerd detects TLS by itself.
            let isImplicit = registry == RegistryHosts.defaultDirectory || configuration.mayBePlain(registry)
            var server = RegistryHosts.Host(address: isImplicit ? "" : try configuration.url(of: registry))
            let caFile = settings.registry(registry).caFile
            if !caFile.isEmpty { server.caFiles = [caDirectory + caFile] }
            hosts.servers[registry] = server
        }
        return hosts
    }

    /// Prints the states, and throws unless containerd asks the mirror for all these registries.
    func report(on registries: [String], in hosts: NodeHosts, _ settings: AgentSettings, _ common: CommonOptions) throws
    {
        let reply = MirrorReply(hosts: try registries.map { try MirrorHost($0, in: hosts, settings) })
        try Console.show(reply, as: common.output) { reply.table }
        if !registries.isEmpty { MirrorCheck.reportUse(of: certsDir, isQuiet: common.output == .json) }
        if reply.hosts.contains(where: { $0.state != .installed }) { throw ExitCode(ToolError.Exit.failed.rawValue) }
    }
}

/// One registry in an answer.
struct MirrorHost: Encodable, Equatable {
    enum State: String, Encodable {
        /// containerd asks chunkd first.
        case installed
        /// chunkd's lines are for another address or registry URL than is configured now.
        case outdated
        /// No file names the mirror.
        case absent
        /// There is a file that chunkd cannot parse or change.
        case foreign
        case removed
    }

    var registry: String
    var state: State
    var file: String
}

extension MirrorHost {
    init(_ registry: String, in hosts: NodeHosts, _ settings: AgentSettings) throws {
        let name = hosts.directory(for: registry) ?? registry
        self.init(registry: registry, state: .absent, file: hosts.file(in: name))
        guard let bytes = try hosts.contents(of: name) else { return }
        guard let found = try? RegistryHosts(toml: bytes) else {
            state = .foreign
            return
        }
        let wanted = MirrorOptions.table(settings)
        let table = found.mirrors.first { $0.address == wanted.address }
        guard let entry = HostsEntry.removing(from: bytes) else {
            if table != nil { state = .installed }
            return
        }
        var isCurrent = table?.capabilities == wanted.capabilities && MirrorOptions.isMirrored(registry, settings)
        if entry.rest.isEmpty, name != RegistryHosts.defaultDirectory, let server = hosts.servers[registry] {
            // Relative paths are the directory's own certificates.
            let authorities = found.server.caFiles.filter { $0.hasPrefix("/") }
            isCurrent = isCurrent && found.server.address == server.address && authorities == server.caFiles
        }
        state = isCurrent ? .installed : .outdated
    }
}

struct MirrorReply: Encodable {
    var hosts: [MirrorHost]

    var table: String {
        hosts.isEmpty
            ? "nothing is installed"
            : Table.render(
                header: ["REGISTRY", "STATE", "FILE"], rows: hosts.map { [$0.registry, $0.state.rawValue, $0.file] })
    }
}

struct InstallMirrorCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "install", abstract: "Add the mirror to the hosts.toml of each registry.",
        discussion: """
            EXAMPLES:
              chunkctl mirror install
              chunkctl mirror install --registry docker.io --registry registry.example:5000

            An existing file keeps its settings, and gets the mirror as its first host. The exit status is 1 if a \
            file cannot be changed. The registry serves everything that chunkd does not have. It also resolves tags, unless \
            cluster.tagFallback is set.
            """)

    @OptionGroup var mirror: MirrorOptions
    @OptionGroup var common: CommonOptions

    /// Directory in which containerd finds the files of `caFile`, under their own paths, if it does not see the files
    /// that chunkd sees: packaging/image/chunkgate-host puts them there.
    @Option(help: .hidden)
    var caDir = ""

    func run() async throws {
        let settings = try common.settings()
        let names = try mirror.names()
        guard settings.mirror.enabled || !names.isEmpty else {
            throw ToolError(
                "configuration", "mirror.enabled is false: chunkd would not respond",
                hint: "set mirror.enabled and mirror.registries, and restart chunkd", exit: .usage)
        }
        let unknown = names.first { !MirrorOptions.isMirrored($0, settings) }
        if let unknown {
            throw ToolError(
                "configuration", "mirror.registries does not list \(unknown): chunkd would not serve it",
                hint: "add it there, and restart chunkd", exit: .usage)
        }
        let registries = names.isEmpty ? MirrorOptions.directories(settings) : names
        let hosts = try mirror.hosts(for: registries, settings, caDirectory: caDir)
        if !Directory.exists(hosts.path) { try Directory.create(hosts.path, mode: 0o755) }
        let table = MirrorOptions.table(settings)
        let errors = try hosts.update(
            table, for: registries, andNoOthers: !MirrorOptions.isMirrored(RegistryHosts.defaultDirectory, settings),
            mayLose: { _ in false })
        for (name, error) in errors.sorted(by: { $0.key < $1.key }) {
            Console.note("chunkctl: \(hosts.file(in: name)) is left unchanged: \(error)")
        }
        if !errors.isEmpty {
            var lines = RegistryHosts()
            lines.mirrors = [table]
            Console.note(
                "chunkctl: add this yourself, before the other hosts in the registry's hosts.toml:\(lines.toml)")
        }
        try mirror.report(on: registries, in: hosts, settings, common)
        if !errors.isEmpty { throw ExitCode(ToolError.Exit.failed.rawValue) }
    }
}

struct RemoveMirrorCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "remove", abstract: "Remove what install added to the hosts.toml files.",
        discussion: """
            EXAMPLES:
              chunkctl mirror remove
              chunkctl mirror remove --registry docker.io

            Without --registry, the mirror is removed for all registries. The other lines of a file are kept.
            """)

    @OptionGroup var mirror: MirrorOptions
    @OptionGroup var common: CommonOptions

    func run() async throws {
        let hosts = NodeHosts(mirror.certsDir)
        let names = try mirror.names()
        let before = try hosts.registries()
        let registries = names.isEmpty ? before : names
        let errors =
            before.isEmpty ? [:] : try hosts.update(RegistryHosts.Host(), for: [], mayLose: registries.contains)
        for (name, error) in errors { Console.note("chunkctl: \(hosts.file(in: name)) is left unchanged: \(error)") }
        let after = try hosts.registries()
        let reply = MirrorReply(
            hosts: registries.map { registry in
                let state: MirrorHost.State =
                    after.contains(registry) ? .foreign : before.contains(registry) ? .removed : .absent
                return MirrorHost(registry: registry, state: state, file: hosts.file(in: registry))
            })
        try Console.show(reply, as: common.output) { reply.table }
        if reply.hosts.contains(where: { $0.state == .foreign }) { throw ExitCode(ToolError.Exit.failed.rawValue) }
    }
}

struct MirrorStatusCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "status", abstract: "Show which registries containerd pulls through chunkd.",
        discussion: """
            EXAMPLES:
              chunkctl mirror status
              chunkctl mirror status -o json

            Exits 1 when a registry of mirror.registries is not installed.
            """)

    @OptionGroup var mirror: MirrorOptions
    @OptionGroup var common: CommonOptions

    func run() async throws {
        let settings = try common.settings()
        let names = try mirror.names()
        let configured = MirrorOptions.directories(settings)
        let others = try NodeHosts(mirror.certsDir).registries().filter { !configured.contains($0) }
        let registries = names.isEmpty ? configured + others : names
        try mirror.report(on: registries, in: mirror.hosts(for: registries, settings), settings, common)
    }
}
