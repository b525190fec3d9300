import Concurrency
import ControlAPI
import Glibc
import HTTPTransfer
import LinuxSystem
import Settings

/// The contents of a support bundle, file by file.
struct SupportSources: Sendable {
    let settings: AgentSettings
    let journalLines: Int

    /// Maximum number of processes per name. A supervisor and its worker are two processes.
    static let maxProcesses = 8
    /// Maximum number of threads per process whose kernel stack is captured.
    static let maxThreads = 128

    func collect(into collector: SupportCollector) async -> Bool {
        let isReached = await agent(collector)
        await collector.add(asynchronous: "doctor.json") { [settings] in
            let checks = try await OwnThread.run { NodeChecks.all(settings: settings) }
            let all = checks + (await DoctorCommand.agentChecks(ControlClient(socketPath: settings.controlSocket)))
            return try ControlJSON.encode(Versioned(DoctorReply(checks: all)), pretty: true)
        }
        await metrics(collector)
        await collector.add("configuration.json") { [settings] in
            .init(bytes: try ControlJSON.encode(ShownSettings(settings), pretty: true))
        }
        for name in ["chunkd", "chunkgate", "chunksnap"] { await processes(name, collector) }
        await system(collector)
        await disk(collector)
        await collector.add("journal.txt", time: .seconds(30)) { [journalLines] in
            guard journalLines > 0 else { throw ToolError("skipped", "skipped: --journal-lines 0") }
            return try SupportCapture.program(
                "journalctl",
                [
                    "-u", "chunkd", "-u", "chunkgate", "-u", "chunksnap", "-u", "chunkcsi", "-n", "\(journalLines)",
                    "--no-pager", "--utc", "-o", "short-iso-precise",
                ], keeping: .tail)
        }
        return isReached
    }

    // MARK: - chunkd's answers

    /// - Returns: whether chunkd answers.
    private func agent(_ collector: SupportCollector) async -> Bool {
        let client = ControlClient(socketPath: settings.controlSocket)
        func add(_ name: String, _ ask: @escaping @Sendable (ControlClient) async throws -> some Encodable & Sendable)
            async
        {
            await collector.add(asynchronous: "agent/\(name).json") {
                try ControlJSON.encode(Versioned(try await ask(client)), pretty: true)
            }
        }
        await add("version") { try await $0.version() }
        let isReached = collector.items.last?.error == nil
        await add("stat") { try await $0.stat() }
        await add("images") { try await $0.images() }
        await add("peers") { try await $0.peers() }
        await add("limits") { try await $0.limits() }
        await add("faults") { try await $0.faults() }
        await add("events") { try await $0.events(EventsRequest()) }
        await add("spans") { try await $0.spans(SpansRequest()) }
        return isReached
    }

    private func metrics(_ collector: SupportCollector) async {
        await collector.add(asynchronous: "metrics.txt") { [settings] in
            guard let address = settings.metricsAddress else { throw ToolError("off", "metrics.address is empty") }
            var reached = address
            if reached.host == "0.0.0.0" { reached.host = "127.0.0.1" }
            if reached.host == "::" { reached.host = "::1" }
            let client = TransferClient()
            let result = try await client.perform(
                TransferRequest(.get, url: "http://\(reached)/metrics"), control: client.makeControl(),
                sink: .collecting(limit: SupportCollector.maxBytes))
            await client.shutDown()
            guard result.head.status == 200 else {
                throw ToolError("failed", "\(reached) returned \(result.head.status)")
            }
            return result.body
        }
    }

    // MARK: - Processes

    private func processes(_ name: String, _ collector: SupportCollector) async {
        let pids = (try? await OwnThread.run { try Self.pids(named: name) }) ?? []
        if pids.isEmpty {
            await collector.add("processes/\(name)") { throw ToolError("notFound", "no process \(name) is visible") }
        }
        for pid in pids.prefix(Self.maxProcesses) {
            for file in ["status", "limits", "wchan", "io", "cgroup"] {
                await collector.add("processes/\(name)-\(pid)/\(file)") {
                    try SupportCapture.file("/proc/\(pid)/\(file)")
                }
            }
            await collector.add("processes/\(name)-\(pid)/cmdline") {
                .init(bytes: try SupportCapture.file("/proc/\(pid)/cmdline").bytes.map { $0 == 0 ? 32 : $0 })
            }
            let state = settings.stateDirectory
            await collector.add("processes/\(name)-\(pid)/mountinfo") {
                try Self.mounts(try SupportCapture.file("/proc/\(pid)/mountinfo"), beneath: state)
            }
            await collector.add("processes/\(name)-\(pid)/threads") {
                let threads = try Directory.names("/proc/\(pid)/task").prefix(Self.maxThreads)
                return SupportCapture.files(
                    threads.flatMap { thread in
                        ["comm", "wchan", "stack"].map { "/proc/\(pid)/task/\(thread)/\($0)" }
                    }, limit: 8 << 10)
            }
        }
    }

    static func pids(named name: String) throws -> [Int] {
        try Directory.names("/proc").compactMap { Int($0) }.filter { pid in
            // A process that has ended in the meantime does not count.
            (try? readProcFile("/proc/\(pid)/comm", limit: 64)) == Array((name + "\n").utf8)
        }.sorted()
    }

    /// The lines of mountinfo that concern chunkd: EROFS, mounts in its directories, and overlays on them.
    static func mounts(_ piece: SupportCollector.Piece, beneath state: String) throws -> SupportCollector.Piece {
        let lines = String(decoding: piece.bytes, as: UTF8.self).split(separator: "\n").filter { line in
            guard let entry = MountEntry(line: line) else { return false }
            return entry.isOfImage || line.contains(state)
        }
        return .init(bytes: Array(lines.map { $0 + "\n" }.joined().utf8), isTruncated: piece.isTruncated)
    }

    // MARK: - The node

    private func system(_ collector: SupportCollector) async {
        await collector.add("system/kernel") {
            SupportCapture.files([
                "/proc/version", "/etc/os-release", "/proc/loadavg", "/proc/uptime", "/proc/meminfo",
                "/proc/pressure/cpu", "/proc/pressure/io", "/proc/pressure/memory", "/proc/sys/kernel/tainted",
                "/proc/sys/kernel/pid_max", "/proc/sys/kernel/hung_task_timeout_secs", "/proc/sys/fs/file-max",
                "/proc/sys/fs/file-nr", "/proc/sys/fs/nr_open", "/proc/sys/fs/fanotify/max_queued_events",
                "/proc/sys/fs/fanotify/max_user_groups", "/proc/sys/fs/fanotify/max_user_marks",
                "/proc/sys/fs/fanotify/watchdog_timeout", "/proc/sys/fs/mount-max", "/proc/sys/vm/dirty_ratio",
                "/proc/sys/vm/dirty_background_ratio", "/proc/sys/vm/overcommit_memory", "/proc/sys/net/core/somaxconn",
            ])
        }
        await collector.add("system/kernel-config") {
            let path = "/boot/config-" + HostSystem.release
            let whole =
                Directory.exists(path)
                ? try SupportCapture.file(path) : try SupportCapture.program("gzip", ["-dc", "/proc/config.gz"])
            let wanted = ["EROFS", "FANOTIFY", "OVERLAY_FS", "CONFIG_PSI", "FS_VERITY", "CGROUP", "IKCONFIG"]
            let lines = String(decoding: whole.bytes, as: UTF8.self).split(separator: "\n").filter { line in
                wanted.contains { line.contains($0) }
            }
            return .init(bytes: Array(lines.map { $0 + "\n" }.joined().utf8), error: whole.error)
        }
    }

    private func disk(_ collector: SupportCollector) async {
        let state = settings.stateDirectory
        await collector.add("disk/space") { try SupportCapture.program("df", ["-PT", "-B1", state]) }
        await collector.add("disk/inodes") { try SupportCapture.program("df", ["-Pi", state]) }
        await collector.add("disk/usage") {
            try SupportCapture.program("du", ["-x", "-B1", "--max-depth=3", state], limit: 1 << 20)
        }
    }
}

/// The settings in force, without secrets. Passwords are in files that are not read. Logins in a proxy's URL and users'
/// names are removed.
struct ShownSettings: Encodable {
    private var values: [(key: String, value: String)] = []

    init(_ settings: AgentSettings) { Self.walk(settings, "", into: &values) }

    /// Collects the fields of values by their names, so that a new setting appears by itself.
    private static func walk(_ value: Any, _ path: String, into out: inout [(key: String, value: String)]) {
        // It has the caller's HF_TOKEN, and says nothing about the agent.
        if path == "hub.environment" { return }
        let mirror = Mirror(reflecting: value)
        switch mirror.displayStyle {
        case .struct where !(value is Duration) && !(value is AgentSettings.ListenAddress):
            for child in mirror.children {
                walk(child.value, (path.isEmpty ? "" : path + ".") + (child.label ?? "?"), into: &out)
            }
        case .collection:
            for (number, child) in mirror.children.enumerated() { walk(child.value, "\(path)[\(number)]", into: &out) }
        case .optional:
            guard let child = mirror.children.first else { return out.append((path, "none")) }
            walk(child.value, path, into: &out)
        default:
            let isName = path.hasSuffix(".username")
            let text = "\(value)"
            out.append((path, isName && !text.isEmpty ? Redaction.mark : Redaction.text(text)))
        }
    }

    func encode(to encoder: any Encoder) throws {
        var container = encoder.singleValueContainer()
        try container.encode(Dictionary(values.map { ($0.key, $0.value) }, uniquingKeysWith: { first, _ in first }))
    }
}
