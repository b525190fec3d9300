import ArgumentParser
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

    var directory: HostsDirectory { HostsDirectory(certsDir) }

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

    /// The file for a registry.
    static func file(_ registry: String, _ settings: AgentSettings) throws -> HostsFile {
        var settings = settings
        // The file has no login, so no password is read.
        for index in settings.registries.indices { settings.registries[index].username = "" }
        let configuration = try settings.registryConfiguration(userAgent: "chunkctl")
        let isImplicit: Bool = registry == RegistryHosts.defaultDirectory || configuration.mayBePlain(registry)
        return HostsFile(
            registry: registry, server: isImplicit ? "" : try configuration.url(of: registry),
            caFile: settings.registry(registry).caFile, endpoint: "http://\(settings.mirror.listen)",
            madeDirectories: 0, resolvesTags: settings.snapshotter.enabled || settings.cluster.tagFallback > .zero)
    }
}

/// One registry in an answer.
struct MirrorHost: Encodable, Equatable {
    enum State: String, Encodable {
        /// containerd asks chunkd first.
        case installed
        /// A file of ours, for another address or registry URL than is configured now.
        case outdated
        /// There is no file.
        case absent
        /// There is a file that is not ours, or one of ours that was changed.
        case foreign
        /// There are other files for the registry, which containerd would ignore if there were a hosts.toml.
        case hidden
        case removed
    }

    var registry: String
    var state: State
    var file: String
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
        commandName: "install", abstract: "Write a hosts.toml for each registry.",
        discussion: """
            EXAMPLES:
              chunkctl mirror install
              chunkctl mirror install --registry docker.io --registry registry.example:5000

            A file that chunkctl did not write is never changed: the lines to add to it are printed, and the exit \
            status is 1. The registry serves everything that chunkd does not have. It also resolves tags, unless \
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
        var hosts: [MirrorHost] = []
        for registry in names.isEmpty ? MirrorOptions.directories(settings) : names {
            var file = try MirrorOptions.file(registry, settings)
            if !file.caFile.isEmpty { file.caFile = caDir + file.caFile }
            hosts.append(try install(file))
        }
        try Console.show(MirrorReply(hosts: hosts), as: common.output) { MirrorReply(hosts: hosts).table }
        if !hosts.isEmpty { MirrorCheck.reportUse(of: mirror.certsDir, isQuiet: common.output == .json) }
        if hosts.contains(where: { $0.state != .installed }) { throw ExitCode(ToolError.Exit.failed.rawValue) }
    }

    private func install(_ file: HostsFile) throws -> MirrorHost {
        let directory = mirror.directory
        var host = MirrorHost(registry: file.registry, state: .installed, file: directory.file(file.registry))
        switch try directory.find(file) {
        case .nothing, .ours: try directory.write(file)
        case .foreign(let path):
            host.state = .foreign
            Console.note(
                "chunkctl: \(path) was not written by chunkctl and is left unchanged; before its other hosts, add:\n\(file.lines)"
            )
            Console.note("chunkctl: the mirror asks those hosts only if chunkd's setting hostsDir names that directory")
        case .hidden(let path):
            host.state = .hidden
            Console.note(
                """
                chunkctl: containerd would ignore \(path) if \(host.file) existed; write that file yourself, \
                with the current settings and:
                \(file.lines)
                """)
        }
        return host
    }
}

struct RemoveMirrorCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "remove", abstract: "Remove the hosts.toml files that install wrote.",
        discussion: """
            EXAMPLES:
              chunkctl mirror remove
              chunkctl mirror remove --registry docker.io

            Without --registry, all of them are removed. A file that was changed after install is kept.
            """)

    @OptionGroup var mirror: MirrorOptions
    @OptionGroup var common: CommonOptions

    func run() async throws {
        let directory = mirror.directory
        let names = try mirror.names()
        let hosts = try (names.isEmpty ? try directory.registries() : names).map { registry in
            let isRemoved = try directory.remove(registry)
            let isThere = !isRemoved && directory.isThere(registry)
            return MirrorHost(
                registry: registry, state: isRemoved ? .removed : isThere ? .foreign : .absent,
                file: directory.file(registry))
        }
        try Console.show(MirrorReply(hosts: hosts), as: common.output) { MirrorReply(hosts: hosts).table }
        if hosts.contains(where: { $0.state == .foreign }) { throw ExitCode(ToolError.Exit.failed.rawValue) }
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
        let directory = mirror.directory
        let configured: [String] = MirrorOptions.directories(settings)
        let others: [String] = try directory.registries().filter { !configured.contains($0) }
        let wanted: [String] = names.isEmpty ? configured + others.sorted() : names
        let hosts = try wanted.map { registry in
            let state: MirrorHost.State =
                switch try directory.find(try MirrorOptions.file(registry, settings)) {
                case .nothing: .absent
                // chunkd no longer answers for a registry that was removed from the settings. It answers 404, and
                // containerd goes on.
                case .ours(let isCurrent):
                    isCurrent && MirrorOptions.isMirrored(registry, settings) ? .installed : .outdated
                case .foreign: .foreign
                case .hidden: .hidden
                }
            return MirrorHost(registry: registry, state: state, file: directory.file(registry))
        }
        try Console.show(MirrorReply(hosts: hosts), as: common.output) { MirrorReply(hosts: hosts).table }
        if !hosts.isEmpty { MirrorCheck.reportUse(of: mirror.certsDir, isQuiet: common.output == .json) }
        if hosts.contains(where: { $0.state != .installed }) { throw ExitCode(ToolError.Exit.failed.rawValue) }
    }
}
