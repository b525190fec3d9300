import ArgumentParser
import ChunkCore
import Glibc
import LinuxSystem
import PKI
import PeerNetwork
import Settings

struct ClusterSetupCommand: AsyncParsableCommand {
    static let configuration: CommandConfiguration = CommandConfiguration(
        commandName: "cluster", abstract: "Connect plain hosts, so that they share chunks.",
        discussion: """
            EXAMPLES:
              chunkctl cluster init                # on the first host
              chunkctl cluster invite host-b       # on the first host
              chunkctl cluster join host-b.join    # on host-b

            Run them as root. The hosts must reach each other on TCP port 4710. On Kubernetes, use the chart instead.
            """,
        subcommands: [ClusterInitCommand.self, ClusterInviteCommand.self, ClusterJoinCommand.self])
}

struct ClusterSetupOptions: ParsableArguments {
    @Option(help: ArgumentHelp("Configuration file (default: \(SettingsTable.defaultFile)).", valueName: "path"))
    var config: String?

    @Option(name: [.customShort("o"), .long], help: "Output format: table or json.")
    var output: OutputFormat = .table
}

struct ClusterInitCommand: AsyncParsableCommand {
    static let configuration: CommandConfiguration = CommandConfiguration(
        commandName: "init", abstract: "Create a cluster's CA, and make this host its first member.",
        discussion: """
            EXAMPLES:
              chunkctl cluster init
              chunkctl cluster init --name host-a --trust-domain lab.example

            Writes ca/ and cluster/ beside the configuration file, appends the cluster settings to that file, and \
            restarts chunkd through systemd. Run it again to renew this host's certificate; the CA stays.
            """)

    @Option(help: "Name of this node: 1 to 63 of a-z 0-9 . - (default: the host name).")
    var name: String?

    @Option(help: "Trust domain of the cluster (default: cluster.trustDomain).")
    var trustDomain: String?

    @Option(help: "Days for which this host's certificate is valid.")
    var days: Int = 365

    @Flag(help: "Certify the node as a holder, which may learn the names of private images to retain them.")
    var holder: Bool = false

    @Flag(help: "Do not restart chunkd.")
    var noRestart: Bool = false

    @OptionGroup var options: ClusterSetupOptions

    func validate() throws {
        try validateDays(days)
        if let trustDomain, TrustDomain(trustDomain) == nil {
            throw ValidationError("--trust-domain: expected 1 to 255 of a-z 0-9 . - _, found \(trustDomain)")
        }
    }

    func run() async throws {
        let host: HostMembership = try HostMembership(config: options.config)
        let node: NodeName? = try name.map { try parseNodeName($0) }
        let result: MemberOutput = try await onPKIThread { [trustDomain, days, holder, noRestart] in
            let report: CertificateReport = try host.found(
                name: node, trustDomain: trustDomain.flatMap { TrustDomain($0) }, days: days, isHolder: holder)
            return try MemberOutput(report, host, restarts: !noRestart)
        }
        try Console.show(result, as: options.output) {
            result.text
                + "\n\nThe CA's key stays in \(host.authorityDirectory). Add a host: chunkctl cluster invite NAME"
        }
    }
}

struct ClusterInviteCommand: AsyncParsableCommand {
    static let configuration: CommandConfiguration = CommandConfiguration(
        commandName: "invite", abstract: "Write a join bundle for another host.",
        discussion: """
            EXAMPLES:
              chunkctl cluster invite host-b
              chunkctl cluster invite host-b --out - | ssh host-b chunkctl cluster join -

            The bundle has the new host's private key and certificate, the CA's certificate and the seeds. Whoever has \
            it can join the cluster: copy it over a secure channel, and delete it afterwards.
            """)

    @Argument(help: "Name of the new node: 1 to 63 of a-z 0-9 . -")
    var name: String

    @Option(help: ArgumentHelp("File to create, or - for standard output (default: NAME.join).", valueName: "path"))
    var out: String?

    @Option(help: ArgumentHelp("Member to join through; repeatable (default: this host).", valueName: "host[:port]"))
    var seed: [String] = []

    @Flag(help: "Certify the node as a holder, which may learn the names of private images to retain them.")
    var holder: Bool = false

    @Option(help: "Days for which the certificate is valid.")
    var days: Int = 365

    @OptionGroup var options: ClusterSetupOptions

    func validate() throws { try validateDays(days) }

    func run() async throws {
        let host: HostMembership = try HostMembership(config: options.config)
        let node: NodeName = try parseNodeName(name)
        let bundle: JoinBundle = try await onPKIThread { [seed, days, holder] in
            try host.invite(node, seeds: seed, days: days, isHolder: holder)
        }
        let file: String = out ?? node.text + ".join"
        if file == "-" { return try Console.write(String(decoding: try bundle.encoded().dropLast(), as: UTF8.self)) }
        try NewFile.write(try bundle.encoded(), to: file)
        try Console.show(InviteOutput(node: node.text, bundleFile: file, seeds: bundle.seeds), as: options.output) {
            Table.pairs([("node", node.text), ("bundle", file), ("seeds", bundle.seeds.joined(separator: ", "))])
                + "\n\nCopy the bundle to that host, run chunkctl cluster join FILE there, and delete both copies."
        }
    }
}

struct ClusterJoinCommand: AsyncParsableCommand {
    static let configuration: CommandConfiguration = CommandConfiguration(
        commandName: "join", abstract: "Install a join bundle on this host.",
        discussion: """
            EXAMPLES:
              chunkctl cluster join host-b.join

            Writes cluster/ beside the configuration file, appends the cluster settings to that file, and restarts \
            chunkd through systemd. A new bundle from the same CA renews this host's certificate.
            """)

    @Argument(help: "File from chunkctl cluster invite, or - for standard input.", completion: .file())
    var bundle: String

    @Flag(help: "Do not restart chunkd.")
    var noRestart: Bool = false

    @OptionGroup var options: ClusterSetupOptions

    func run() async throws {
        let host: HostMembership = try HostMembership(config: options.config)
        let result: MemberOutput = try await onPKIThread { [bundle, noRestart] in
            let bytes: [UInt8] = try Self.read(bundle)
            return try MemberOutput(try host.join(try JoinBundle(decoding: bytes)), host, restarts: !noRestart)
        }
        try Console.show(result, as: options.output) { result.text + "\n\nCheck the result: chunkctl peers" }
    }

    /// Reads just past the limit at most. Standard input may be a socket, which /dev/stdin cannot open.
    private static func read(_ path: String) throws -> [UInt8] {
        guard path == "-" else { return try readProcFile(path, limit: JoinBundle.maxBytes + 1) }
        var bytes: [UInt8] = []
        while bytes.count <= JoinBundle.maxBytes, let byte = UInt8(exactly: getchar()) { bytes.append(byte) }
        return bytes
    }
}

/// Parses a node's name. `label` begins the error's message.
func parseNodeName(_ text: String, label: String = "node name") throws -> NodeName {
    guard let name = NodeName(text) else {
        throw ToolError(
            "invalid_argument",
            "\(label): expected 1 to 63 of a-z 0-9 . - with a letter or digit at both ends, found \(text)",
            exit: .usage)
    }
    return name
}

/// `chunkctl cluster invite -o json`.
private struct InviteOutput: Encodable {
    var node: String
    var bundleFile: String
    var seeds: [String]
}

/// `chunkctl cluster init -o json`, and `cluster join`.
private struct MemberOutput: Encodable, Sendable {
    var node: String
    var trustDomain: String
    var configFile: String
    /// The TCP port that peers connect to.
    var port: Int
    var notAfterUnixSeconds: Int64
    /// False when chunkd has still to be restarted.
    var restarted: Bool
}

extension MemberOutput {
    /// Restarts chunkd if systemd runs it with this configuration file. Blocks.
    init(_ report: CertificateReport, _ host: HostMembership, restarts: Bool) throws {
        self.init(
            node: report.name ?? "", trustDomain: report.trustDomain ?? "", configFile: host.configFile,
            port: host.settings.cluster.listen.port, notAfterUnixSeconds: report.notAfterUnixSeconds, restarted: false)
        guard restarts, host.configFile == SettingsTable.defaultFile, Directory.exists("/run/systemd/system"),
            let systemctl = Program.find("systemctl")
        else { return }
        let outcome: Program.Outcome = try Program.run(systemctl, ["restart", "chunkd"])
        guard outcome.status == 0 else {
            throw ToolError(
                "system", "the host is configured, but systemctl restart chunkd \(outcome.how): \(outcome.output)",
                hint: "journalctl -u chunkd shows why")
        }
        restarted = true
    }

    var text: String {
        Table.pairs([
            ("node", node), ("trust domain", trustDomain),
            ("valid until", UTCTime.text(unixSeconds: Double(notAfterUnixSeconds))), ("settings", configFile),
            ("port to open", "\(port)/tcp"), ("chunkd", restarted ? "restarted" : "restart it to apply the settings"),
        ])
    }
}
