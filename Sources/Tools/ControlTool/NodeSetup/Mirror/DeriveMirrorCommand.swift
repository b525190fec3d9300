import ArgumentParser
import RegistryClient
import Settings

struct DeriveMirrorCommand: AsyncParsableCommand {
    static let configuration: CommandConfiguration = CommandConfiguration(
        commandName: "derive", abstract: "Generate certs.d directories for containerd and chunkd from the node's own.",
        discussion: """
            EXAMPLES:
              chunkctl mirror derive --for-containerd /opt/certs.d \\
                --for-agent /opt/agent.d --group 990

            containerd's directory has the mirror in front of the node's hosts, for every registry. chunkd's directory \
            is a self-contained copy for the setting hostsDir. Both must be new, empty or generated earlier, since \
            everything else in them is removed. The directories of --from are never modified.
            """, shouldDisplay: false)

    @Option(help: ArgumentHelp("Mount point of the node's root. All other paths are below it.", valueName: "path"))
    var root: String = "/"

    @Option(help: ArgumentHelp("The node's certs.d directories, separated by colons.", valueName: "paths"))
    var from: String = "/etc/containerd/certs.d"

    @Option(help: ArgumentHelp("Directory to generate for containerd's config_path.", valueName: "path"))
    var forContainerd: String

    @Option(help: ArgumentHelp("Directory to generate for chunkd's hostsDir.", valueName: "path"))
    var forAgent: String

    @Option(help: ArgumentHelp("Numeric ID of the group that may read --for-agent.", valueName: "gid"))
    var group: UInt32

    @OptionGroup var common: CommonOptions

    private var sources: [String] { from.split(separator: ":").map(String.init) }

    func validate() throws {
        if let relative = ([root, forContainerd, forAgent] + sources).first(where: { !$0.hasPrefix("/") }) {
            throw ValidationError("expected an absolute path, found \"\(relative)\"")
        }
    }

    func run() async throws {
        let node: NodeRoot = NodeRoot(root)
        let containerd: GeneratedDirectory = GeneratedDirectory(path: try node.resolve(forContainerd), group: nil)
        let agent: GeneratedDirectory = GeneratedDirectory(path: try node.resolve(forAgent), group: group)
        try Self.checkSeparate(containerd.path, from: [agent.path] + (try sources.map { try node.resolve($0) }))
        try Self.checkSeparate(agent.path, from: try sources.map { try node.resolve($0) })
        if let foreign = try [containerd, agent].first(where: { try $0.isForeign() }) {
            throw ToolError(
                "conflict", "\(foreign.path) has files that this command did not generate, and would delete",
                hint: "choose a new or empty directory")
        }
        let settings: AgentSettings = try common.settings()
        let derived: DerivedHosts = try DerivedHosts(
            root: node, sources: sources, mirror: settings.mirror.listen, keys: Self.keys(in: agent))
        for warning in derived.warnings { Console.note("chunkctl: warning: \(warning)") }
        // The agent's copy comes first, so that the mirror knows a host before containerd asks for its images.
        try agent.update(to: derived.forAgent)
        try containerd.update(keepingBypass: derived.forContainerd)
        let reply: MirrorReply = MirrorReply(
            hosts: derived.forContainerd.keys.sorted().map { name in
                MirrorHost(
                    registry: name, state: derived.unparsed.contains(name) ? .foreign : .installed,
                    file: "\(forContainerd)/\(name)/\(RegistryHosts.fileName)")
            })
        try Console.show(reply, as: common.output) { reply.table }
    }

    /// The keys of an earlier run, or else new ones.
    private static func keys(in agent: GeneratedDirectory) -> HostsKeys {
        let path: String = "\(agent.path)/\(RegistryHosts.defaultDirectory)/\(DerivedHosts.seedFile)"
        guard let seed = try? NodeRoot("/").contents(path, limit: HostsKeys.seedBytes),
            seed.count == HostsKeys.seedBytes
        else { return .ofThisProcess }
        return HostsKeys(seed: seed)
    }

    /// Refuses a generated directory that contains another directory or lies in it, since its content is replaced.
    private static func checkSeparate(_ generated: String, from others: [String]) throws {
        let parts: [Substring] = generated.split(separator: "/")
        for other in others where zip(parts, other.split(separator: "/")).allSatisfy({ $0 == $1 }) {
            throw ToolError(
                "configuration", "\(generated) and \(other) overlap",
                hint: "--from, --for-containerd and --for-agent must be separate directories", exit: .usage)
        }
    }
}
