import ArgumentParser
import ChunkCore
import ControlAPI
import Glibc
import LinuxSystem
import Settings

struct StatCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "stat",
        abstract: "Show the saving, health and download statistics for this node or all nodes.",
        discussion: """
            EXAMPLES:
              chunkctl stat
              chunkctl stat --watch
              chunkctl stat --cluster
              chunkctl stat -o json | jq .reads.misses

            Exits 1 when readers may have seen wrong data (docs/operate/troubleshooting.md, "Tainted mounts").
            """)

    @Flag(help: "Refresh every two seconds until interrupted.")
    var watch = false

    @Flag(help: "Show totals and a row for each node of the cluster.")
    var cluster: Bool = false

    @OptionGroup var common: CommonOptions

    func run() async throws {
        let client = try common.client()
        if cluster { return try await showCluster(client) }
        let reply = try await Console.show(again: watch, as: common.output, client.stat) { StatText.text($0) }
        if reply.integrity.integrityGap {
            throw ToolError(
                "integrity", "readers of the images marked TAINTED may have seen zeros or other wrong bytes",
                hint:
                    "stop the workloads that use them, unmount them, and remove those that stay marked: docs/operate/troubleshooting.md, \"Tainted mounts\""
            )
        }
    }

    private func showCluster(_ client: ControlClient) async throws {
        let reply: ClusterReply = try await Console.show(
            again: watch, as: common.output, { try await client.cluster() }, text: ClusterText.stat)
        let tainted: [String] = reply.nodes.filter { $0.problems.contains("integrity_gap") }.map(\.name)
        guard !tainted.isEmpty else { return }
        throw ToolError(
            "integrity", "readers on \(ClusterText.list(tainted)) may have seen wrong data",
            hint: "run chunkctl stat there")
    }
}

/// The output of `chunkctl stat` for people.
enum StatText {
    /// Limit of pulls in the table of starts.
    private static let maxStarts: Int = 5

    static func text(_ stat: StatReply) -> String {
        var parts: [String] = [Table.pairs(lead(stat)), starts(stat.recentPulls ?? []), Table.pairs(summary(stat))]
            .compactMap(\.self)
        if let table = sources(stat) { parts.append(table) }
        if let mirror = stat.mirror { parts.append(Table.pairs(self.mirror(mirror))) }
        if !stat.images.isEmpty { parts.append(ImagesText.table(stat.images)) }
        parts += DownloadsText.parts(stat.downloads)
        if !stat.errors.isEmpty {
            let rows = stat.errors.map { [Wording.words($0.reason), "\($0.count)"] }
            parts.append(Table.render(header: ["ERROR", "COUNT"], rows: rows, right: [1]))
        }
        if !stat.integrity.quarantined.isEmpty {
            let rows = stat.integrity.quarantined.map { [$0.kind, $0.name, $0.reason] }
            parts.append(Table.render(header: ["QUARANTINED", "NAME", "REASON"], rows: rows))
        }
        return parts.joined(separator: "\n\n")
    }

    private static func lead(_ stat: StatReply) -> [(String, String)] {
        let problems: [(String, String)] = stat.problems.map { ("problem", $0.message) }
        let health: String = (problems.isEmpty ? "healthy" : "UNHEALTHY") + caveat(stat.registryOutages)
        return saving(stat.saving) + [("health", health)] + problems + outages(stat.registryOutages)
    }

    /// What follows the verdict on health.
    static func caveat(_ outages: [RegistryOutage]?) -> String {
        guard let count: Int = outages?.count else { return "" }
        return count == 1 ? "; a registry is DOWN" : "; \(count) registries are DOWN"
    }

    static func outages(_ outages: [RegistryOutage]?) -> [(String, String)] {
        guard let outages else { return [] }
        let rows: [(String, String)] = outages.map { outage in
            let last: String = Table.seconds(outage.lastFailureSecondsAgo)
            return (
                "registry down", "\(outage.host): \(outage.cause) (\(outage.failures) failures, the last \(last) ago)"
            )
        }
        return rows + [
            (
                "hint",
                "while it is down, pulls by tag and private images need cluster.tagFallback: see docs/operate/outages.md"
            ),
            ("hint", "if it is up, the agent may lack the node's CAs or proxy: run chunkctl doctor"),
        ]
    }

    private static func starts(_ pulls: [RecentPull]) -> String? {
        let rows: [[String]] = pulls.prefix(maxStarts).map { pull in
            [
                ImagesText.name([pull.reference]), UTCTime.text(unixSeconds: pull.unixSeconds),
                Wording.pull(pull.method),
                pull.seconds.map(Table.seconds) ?? "-",
                pull.downloadedBytes == 0 ? "-" : Table.percent(pull.peerBytes, of: pull.downloadedBytes),
                Wording.readWait(pull) ?? "-",
            ]
        }
        let header: [String] = ["RECENT START", "TIME", "PULLED", "TOOK", "FROM PEERS", "READS WAITED"]
        return rows.isEmpty ? nil : Table.render(header: header, rows: rows, right: [3, 4])
    }

    /// `sources` lacks metadata and the mirror's downloads. They get rows of their own, so that the table adds up.
    private static func sources(_ stat: StatReply) -> String? {
        let traffic: TrafficStat = stat.traffic
        guard !stat.sources.isEmpty || traffic.downloadedBytes > 0 else { return nil }
        var rows: [[String]] = stat.sources.map { source in
            [
                source.source, Table.bytes(source.bytes), "\(source.errors)",
                source.p50Seconds.map(Table.seconds) ?? "-", source.p99Seconds.map(Table.seconds) ?? "-",
            ]
        }
        for (kind, total) in [("peer", traffic.peerBytes), ("registry", traffic.registryBytes)] {
            let listed: [SourceStat] = stat.sources.filter { $0.source.hasPrefix(kind) }
            let rest: UInt64 = total - min(total, listed.reduce(0) { $0 &+ $1.bytes })
            guard rest > 0 || listed.isEmpty && kind == "registry" else { continue }
            rows.append([listed.isEmpty ? kind : "\(kind) (metadata and mirror)", Table.bytes(rest), "-", "-", "-"])
        }
        return Table.render(
            header: ["SOURCE", "BYTES", "ERRORS", "P50", "P99"], rows: rows.sorted { $0[0] < $1[0] },
            right: [1, 2, 3, 4])
    }

    /// No row for an older chunkd. The web page has the same words in nodes.js.
    static func saving(_ saving: Saving?) -> [(String, String)] {
        guard let saving else { return [] }
        let (sent, plain) = (saving.sentBytes, saving.plainBytes)
        let start = "the registries sent \(Table.bytes(sent))"
        let both = "\(start) instead of \(Table.bytes(plain))"
        let text =
            switch (sent, plain) {
            case (0, 0): "nothing was pulled yet"
            case (_, 0): "none: \(start), and no image was pulled"
            case _ where sent < plain: "\(both) (\(Table.percent(plain - sent, of: plain)) less)"
            case _ where sent == plain: "none: \(start), as without chunkd"
            default: "none: \(both) (\(Table.bytes(sent - plain)) more)"
            }
        return [("saving", text)]
    }

    private static func mirror(_ stat: MirrorStat) -> [(String, String)] {
        let from = [
            Table.bytes(stat.bytesFromPeers) + " from peers",
            Table.bytes(stat.bytesFromRegistries) + " from registries",
            Table.bytes(stat.bytesFromCache) + " from this disk",
        ]
        return [
            ("mirror: layers served", from.joined(separator: ", ")),
            ("mirror: served to peers", Table.bytes(stat.bytesToPeers)),
            ("mirror: failed layer downloads", "\(stat.failures)"),
            ("mirror: on disk", "\(Table.bytes(stat.cacheBytes)) of \(Table.bytes(stat.quotaBytes))"),
        ]
    }

    private static func scrub(_ stat: ScrubStat) -> String {
        let found =
            Table.bytes(stat.checkedBytes) + " hashed"
            + (stat.damagedChunks == 0 ? "" : ", \(stat.damagedChunks) chunks damaged, \(stat.repairedChunks) replaced")
        let last: String? = stat.lastPassSecondsAgo.map { "last pass finished \(Table.seconds($0)) ago" }
        if stat.isRunning {
            return "running\(stat.checkedBytes == 0 ? "" : ", " + found)\(last.map { "; " + $0 } ?? "")"
        }
        guard let last else { return "has not run yet" }
        return "\(last): \(stat.checkedBytes == 0 ? "nothing was cached" : found)"
    }

    private static func summary(_ stat: StatReply) -> [(String, String)] {
        let reads = stat.reads
        let latency = reads.missP50Seconds.map { p50 in
            ", p50 \(Table.seconds(p50)), p99 \(reads.missP99Seconds.map(Table.seconds) ?? "-")"
        }
        let blocked =
            reads.blockedReaders == 0
            ? "none" : "\(reads.blockedReaders), oldest \(Table.seconds(reads.oldestBlockedSeconds))"
        let engine = Wording.engine(reads.engine)
        let absence = stat.mirrorOnly == true ? "none (mirror only)" : "DISCONNECTED"
        let gate = stat.gateConnected ? "connected, engine \(engine)" : absence
        let harm = stat.integrity
        let mirror: MirrorStat? = stat.mirrorOnly == true ? stat.mirror : nil
        let limit: UInt64 = mirror?.quotaBytes ?? stat.quotaBytes
        let quota = limit == 0 ? "" : " of \(Table.bytes(limit))"
        let earlier = harm.integrityGaps == 0 ? "" : " (\(harm.integrityGaps) earlier)"
        let rows = [
            ("uptime", Table.seconds(stat.uptimeSeconds)),
            ("chunkgate", gate + (stat.gateRestarts == 0 ? "" : ", restarted \(stat.gateRestarts) times")),
            ("intercepted reads", Table.bytes(reads.bytesRead)),
            ("cache hits", "\(reads.hits)"),
            ("cache misses", "\(reads.misses)" + (latency ?? "")),
            ("blocked readers", blocked),
            ("failed reads", "\(reads.denied)"),
            ("cache", Table.bytes(mirror?.cacheBytes ?? stat.cacheBytes) + quota),
            ("memory", Table.bytes(stat.agentMemoryBytes)),
            ("corrupt data rejected", "\(harm.mismatches)"),
            ("damaged on disk", "\(harm.verifyFailures)"),
            ("scrub", stat.scrub.map(scrub) ?? "off"),
            ("tainted mounts", harm.integrityGap ? "YES" : "none" + earlier),
        ]
        // The other rows count what chunkgate does.
        if stat.mirrorOnly == true { return rows.filter { ["uptime", "chunkgate", "cache", "memory"].contains($0.0) } }
        guard harm.selfEvents > 0 else { return rows }
        return rows + [("internal errors", "\(harm.selfEvents), which is a defect of chunkd: see chunkctl doctor")]
    }
}

struct VersionCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "version", abstract: "Show the versions of chunkctl and chunkd.",
        discussion: """
            EXAMPLES:
              chunkctl version
              chunkctl version -o json
            """)

    @OptionGroup var common: CommonOptions

    func run() async throws {
        let client = try common.client()
        var output = VersionOutput(chunkctl: chunkdVersion, chunkctlCommit: chunkdCommit)
        // Works without chunkd too: this is the first command that people try.
        do throws(ControlError) {
            let reply = try await client.version()
            output.chunkd = reply.version
            output.chunkdCommit = reply.commit
            output.gateProtocol = reply.gateProtocol
            output.gateConnected = reply.gateConnected
        } catch { output.unreachable = error.message }
        try Console.show(output, as: common.output) {
            let agent = output.chunkd.map {
                "\($0), chunkgate \(output.gateConnected == true ? "connected" : "disconnected")"
            }
            let suffix: (String?) -> String = { commit in commit.map { " (commit \($0))" } ?? "" }
            return Table.pairs([
                ("chunkctl", output.chunkctl + suffix(output.chunkctlCommit)),
                ("chunkd", (agent ?? "unreachable") + suffix(output.chunkdCommit)),
            ])
        }
    }
}

/// `chunkctl version -o json`.
private struct VersionOutput: Encodable {
    var chunkctl: String
    var chunkctlCommit: String?
    var chunkd: String?
    var chunkdCommit: String?
    var gateProtocol: Int?
    var gateConnected: Bool?
    /// The reason why chunkd did not respond.
    var unreachable: String?
}

/// `chunkctl gate-options -o json`, and `snapshot-options`.
private struct OptionsOutput: Encodable {
    var arguments: [String]
}

struct GateOptionsCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "gate-options", abstract: "Print the options that start chunkgate with this configuration.",
        discussion: """
            chunkgate reads no configuration file. Its unit passes it this output. A path with spaces or quotes is \
            printed as a file URL, such as file:///data%20disk, so that it stays one word.

            EXAMPLES:
              exec chunkgate $(chunkctl gate-options)
            """, shouldDisplay: false)

    @OptionGroup var common: CommonOptions

    func run() throws {
        let settings = try common.settings()
        try Console.show(OptionsOutput(arguments: settings.gateArguments), as: common.output) {
            settings.gateArguments.map(PathArgument.word).joined(separator: " ")
        }
    }
}

struct SnapshotOptionsCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "snapshot-options", abstract: "Print the options that start chunksnap with this configuration.",
        discussion: """
            chunksnap reads no configuration file. Its unit passes it this output, and does not start it if this \
            command exits 1, which means that snapshotter.enabled is false.

            EXAMPLES:
              exec chunksnap $(chunkctl snapshot-options)
            """, shouldDisplay: false)

    @OptionGroup var common: CommonOptions

    func run() throws {
        guard let arguments = try common.settings().snapshotterArguments else {
            throw ToolError(
                "disabled", "the snapshotter is disabled: snapshotter.enabled is false",
                hint: "set it to true to start chunksnap")
        }
        try Console.show(OptionsOutput(arguments: arguments), as: common.output) {
            arguments.map(PathArgument.word).joined(separator: " ")
        }
    }
}

struct CompletionsCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "completions", abstract: "Print the completion script for a shell.",
        discussion: """
            EXAMPLES:
              chunkctl completions bash > /usr/share/bash-completion/completions/chunkctl
              chunkctl completions zsh > /usr/share/zsh/site-functions/_chunkctl
              chunkctl completions fish > ~/.config/fish/completions/chunkctl.fish
            """)

    enum Shell: String, ExpressibleByArgument, CaseIterable {
        case bash, zsh, fish
    }

    @Argument(help: "bash, zsh or fish.")
    var shell: Shell

    func run() throws {
        let known: CompletionShell =
            switch shell {
            case .bash: .bash
            case .zsh: .zsh
            case .fish: .fish
            }
        try Console.write(Chunkctl.completionScript(for: known) + (shell == .bash ? bashCompletionWithColons : ""))
    }
}
