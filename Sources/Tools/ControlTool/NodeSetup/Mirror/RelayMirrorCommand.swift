import ArgumentParser
import Concurrency
import ControlAPI
import Glibc
import LinuxSystem
import MirrorPort
import NodePlan
import RegistryClient
import Settings

/// The container `relay` of a mirror-only node. It is no public interface.
///
/// If it and the container `restore` are both killed, the mirror's lines stay until the next pod, and lead to a closed
/// port. A `mirror.hostsDir` that was created stays, empty: removing it needs a writable mount of its parent, which has
/// containerd's configuration and so gives root on the node.
struct RelayMirrorCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "relay", abstract: "Pass the connections of mirror.listen on to chunkd.",
        discussion: """
            EXAMPLES:
              chunkctl mirror relay --to /run/chunkd-mirror/mirror.sock
            """, shouldDisplay: false)

    /// It applies to IPv6 too.
    private static let portSetting: String = "/proc/sys/net/ipv4/ip_unprivileged_port_start"

    @Option(help: "The socket of chunkd's mirror.") var to: String
    @Option(help: "containerd's hosts directory, which names the mirror while this runs.") var certsDir: String?
    @Option(help: "The copy of a directory that follows it in containerd's config_path.") var laterDir: [String] = []
    @Option(help: "ADDRESS:PORT for the liveness probe.") var liveness: String?
    @Option(help: "Directory to generate for chunkd's hostsDir.") var forAgent: String?
    @Option(help: "Numeric ID of the group that may read --for-agent.") var group: UInt32?
    @Flag(help: "Name the mirror in the hosts files even if any user may listen on its port.") var acceptOpenPort =
        false
    @OptionGroup var connection: ConnectionOptions

    private var hosts: NodeHosts? { certsDir.map { NodeHosts($0, before: laterDir, areCopies: true) } }

    func run() async throws {
        let settings: AgentSettings = try connection.settings()
        guard let address = TCPAddress("\(settings.mirror.listen)") else {
            throw ValidationError("mirror.listen: expected a port")
        }
        ToleratedErrors.report { Console.note("relay: \($0): \($1)") }
        DescriptorLimit.raise()
        // Also if the port is taken, since a predecessor may have been killed.
        defer { hosts?.restore() }
        try ServicePort.bindForAgent(settings)
        let listener: File = try address.listen()
        let relay = MirrorRelay(to: to)
        try Thread.start("accept") { relay.serve(listener) }.detach()
        let probes = RelayLiveness()
        if let liveness {
            guard let socket = try TCPAddress(liveness)?.listen() else {
                throw ValidationError("--liveness: expected ADDRESS:PORT")
            }
            try Thread.start("liveness") { probes.serve(socket) }.detach()
        }
        try await Interrupts.cancelling(Task { try await maintain(relay, probes, settings) })
    }

    /// Runs until the task is cancelled.
    private func maintain(_ relay: MirrorRelay, _ probes: RelayLiveness, _ settings: AgentSettings) async throws {
        var report = RelayReport(
            port: settings.mirror.listen.port, hostsDirectory: certsDir, acceptsOpenPort: acceptOpenPort)
        var written: RelayReport?
        var switches: String?
        var stamps: [String: [FileStamp?]]?
        var retry: ContinuousClock.Instant = .now
        repeat {
            let before: RelayReport = report
            report.isPortOpenToAll = report.port >= Self.firstUnprivilegedPort()
            if report.isPortOpenToAll != before.isPortOpenToAll || report.failure != nil && .now > retry {
                stamps = nil
            }
            do {
                // The parser never frees a document, so unchanged files are not read again.
                if let hosts, case let current = hosts.stamps(), current != stamps {
                    stamps = current
                    retry = .now + .seconds(300)
                    try update(hosts, settings, &report)
                }
            } catch { report.failure = "\(error)" }
            report.agentResponds = try await OwnThread.run { relay.probe() }
            report.wasUsed = relay.wasUsed
            report.missingStep = MissingStep(text: Self.inspected(RelayReport.stepFile))
            if let forAgent, case let current = Self.inspected(RelayReport.switchesFile), current != switches {
                tolerating("cannot pass containerd's switches on to chunkd") {
                    let path: String = "\(forAgent.parentDirectory)/\(DestinationSwitches.fileName)"
                    try Directory.replaceFile(path, Array(current.utf8), mode: 0o644)
                    switches = current
                }
            }
            probes.noteRound()
            guard report != written, Directory.exists(RelayReport.directory) else { continue }
            for check in report.checks where written?.checks.contains(check) != true {
                Console.note("relay: \(check.name): \(check.found)")
            }
            try report.write()
            written = report
        } while (try? await Task.sleep(for: .seconds(1))) != nil
    }

    private func update(_ hosts: NodeHosts, _ settings: AgentSettings, _ report: inout RelayReport) throws {
        let mirror = MirrorOptions.table(settings)
        let registries: [String] = report.refusesPort ? [] : MirrorOptions.directories(settings)
        let errors = try hosts.update(mirror, for: registries, andNoOthers: report.isPortOpenToAll)
        report.failure = errors.values.compactMap { $0 as? SystemError }.map { "\($0)" }.min()
        report.skipped = errors.filter { !($1 is SystemError) }.map { "\(hosts.path)/\($0): \($1)" }.sorted()
        // Last, so that it includes the later directories, and its failure keeps no outdated entry.
        if let forAgent {
            let derived = try DerivedHosts(root: NodeRoot("/"), sources: [hosts.path], mirror: settings.mirror.listen)
            try GeneratedDirectory(path: forAgent, group: group).update(to: derived.forAgent)
        }
    }

    /// A file of the container `later-hosts`; empty if there is none.
    private static func inspected(_ path: String) -> String {
        let bytes: [UInt8]? = tolerating("cannot read the result of later-hosts", mayBeMissing: true) {
            try File(path: path, flags: O_RDONLY | O_NOFOLLOW | O_NONBLOCK).contents(limit: 16 << 10)
        }
        return String(decoding: bytes ?? [], as: UTF8.self)
    }

    /// Before Linux 4.11 there is no such setting.
    private static func firstUnprivilegedPort() -> Int {
        let bytes: [UInt8]? = tolerating("cannot read a sysctl", mayBeMissing: true) {
            try File(path: portSetting, flags: O_RDONLY).readToEnd(limit: 16)
        }
        return bytes.flatMap { Int(String(decoding: $0.dropLast(), as: UTF8.self)) } ?? 1024
    }
}
