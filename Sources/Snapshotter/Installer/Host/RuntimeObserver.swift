internal import Containerd
internal import Foundation
internal import LinuxSystem
internal import NodePlan
internal import TOMLReading

extension NodeFiles {
    var hasSkippedVerifiers: Bool { kind(Paths.skippedVerifiers) == S_IFDIR && !names(Paths.skippedVerifiers).isEmpty }
}

/// Finds the node's containerd, and reads its state.
final class RuntimeObserver {
    /// How long containerd may take to answer after a start. systemd gives a unit with Type=notify 90 s.
    private static let startSeconds = 120

    private let files: NodeFiles
    /// containerd's process, as last seen.
    private(set) var pid: Int?
    private var parsed: [String: (text: String, tree: TOML?)] = [:]

    init(_ files: NodeFiles) { self.files = files }

    /// Parses a text of this kind only when it has changed.
    private func tree(_ kind: String, _ text: String?) -> TOML? {
        guard let text else { return nil }
        // containerd 1.7 prints its imports in random order, and a dump's are not needed.
        let stable = kind == "dump" ? text.lines.filter { !$0.hasPrefix("imports = [") }.joined(separator: "\n") : text
        if parsed[kind]?.text != stable {
            parsed[kind] = (
                stable, Self.redacting("cannot parse containerd's configuration") { try TOML(parsing: stable) }
            )
        }
        return parsed[kind]?.tree
    }

    private func configuration(of command: [String]) -> String? {
        Self.redacting("cannot dump containerd's configuration") { try files.dump(command) }
    }

    /// Like `tolerating`, for errors that may quote a registry's password from the configuration.
    private static func redacting<Value>(_ message: StaticString, _ body: () throws -> Value) -> Value? {
        tolerating(message) {
            do { return try body() } catch {
                throw error is SystemError ? error : InstallError("run containerd config dump on the node for details")
            }
        }
    }

    private func platform() throws -> NodePlatform {
        if let staged = NodePlatform.all.first(where: { files.exists($0.dropIn) }) { return staged }
        return try NodePlatform.all.first { platform in
            guard let socket = platform.embedded?.socket, files.exists(socket) else { return false }
            return try !["inactive", "failed"].contains(
                Systemd(files).property("Unit", "ActiveState", of: platform.unit))
        } ?? .standard
    }

    private func start(_ platform: NodePlatform) throws -> Node.Runtime {
        var runtime = Node.Runtime()
        let unit = try files.unitText(platform)
        runtime.platform = platform
        runtime.killsContainers = unit.killsContainers
        runtime.overridesChunkd = unit.overridesChunkd
        if let embedded = platform.embedded {
            runtime.address = embedded.socket
        } else {
            runtime.launch = Result { () throws(InstallError) in try Launch.wrapping(unit) }
        }
        return runtime
    }

    private func configure(_ runtime: inout Node.Runtime, dump: String?, command: [String]) {
        runtime.config = tree("dump", dump).map(ContainerdConfig.init)
        runtime.root = command.flag("root") ?? runtime.config?.root ?? runtime.root
        guard runtime.platform.embedded == nil else { return }
        runtime.address = command.flag("a", "address") ?? runtime.config?.address ?? runtime.address
    }

    /// The containerd that the next boot will start.
    func observeFiles() throws -> Node.Runtime {
        var runtime = try start(.standard)
        guard case .success(.wrapped(let line)) = runtime.launch else { return runtime }
        // Only systemd knows the values of variables.
        let words = String(line.drop { StartCommand.prefixes.contains($0) }.filter { !"\"'".contains($0) }).words
        let command = words.contains { $0.contains("$") } ? Array(words.prefix(1)) : words
        configure(&runtime, dump: configuration(of: command), command: command)
        runtime.release = tolerating("cannot read containerd's version") {
            ContainerdRelease(try files.run([command[0], "--version"]).output)
        }
        return runtime
    }

    /// Waits for a containerd that is starting or restarting. Without Type=notify, systemd does not.
    /// - Parameters:
    ///   - former: the instance that must have gone.
    ///   - isOnTrial: whether a single failed start counts.
    func observe(after former: String? = nil, isOnTrial: Bool) async throws -> Node.Runtime {
        let blank = try start(platform())
        let unit = blank.platform.unit
        let deadline = Monotonic.now.adding(milliseconds: Self.startSeconds * 1000)
        var (runtime, watch, pause) = (blank, StartWatch(isOnTrial: isOnTrial), 10)
        pid = nil
        while true {
            let state = try UnitState(unit, Systemd(files))
            let keepsFailing = watch.keepsFailing(state: state.sub, result: state.result, restarts: state.restarts)
            if !state.isAboutToStop, let main = state.pid {
                if blank.platform.embedded == nil, main != pid { identify(&runtime, pid: main) }
                if pid != nil || blank.platform.embedded != nil, let found = await ask(runtime),
                    // After a restart meanwhile, the settings would be those of one process and the answer of another.
                    found.instance != former, try Systemd(files).mainPID(of: unit) == main
                {
                    return found
                }
            }
            if keepsFailing || state.active == "failed" && !state.hasJob {
                runtime.health = .broken
            } else if state.active == "inactive", !state.hasJob {
                runtime.health = .stopped
            } else if Monotonic.now > deadline {
                runtime.health = .silent
            } else {
                try await Task.sleep(for: .milliseconds(pause))
                pause = min(pause + 2, 500)
                continue
            }
            try identifyLast(&runtime)
            return runtime
        }
    }

    /// Reads the settings and the configuration of the last start, for a containerd that does not answer.
    private func identifyLast(_ runtime: inout Node.Runtime) throws {
        let last = try Systemd(files).property("Service", "ExecMainPID", of: runtime.platform.unit)
        let isDerived = runtime.platform.embedded != nil || files.text(Paths.applied + "/pid")?.words == [last]
        runtime.applied = isDerived && runtime.health != .stopped ? files.text(Paths.applied + "/settings") : nil
        let dump = files.text(Paths.applied + "/node.toml")
        if runtime.config == nil {
            // Also to find the link in its root.
            configure(&runtime, dump: dump, command: [])
        } else if runtime.applied != nil {
            runtime.config = tree("dump", dump).map(ContainerdConfig.init)
        }
    }

    private struct UnitState {
        let active: String
        let sub: String
        let result: String
        let hasJob: Bool
        let pid: Int?
        let restarts: Int

        /// The job is read first: a restart that ends meanwhile is then still seen.
        init(_ unit: String, _ systemd: Systemd) throws {
            hasJob = try systemd.property("Unit", "Job", of: unit) != "0"
            active = try systemd.property("Unit", "ActiveState", of: unit)
            sub = try systemd.property("Unit", "SubState", of: unit)
            result = try systemd.property("Service", "Result", of: unit)
            pid = try systemd.mainPID(of: unit)
            restarts = Int(try systemd.property("Service", "NRestarts", of: unit)) ?? 0
        }

        var isAboutToStop: Bool { active == "deactivating" || active == "active" && hasJob }
    }

    /// Reads the configuration of a unit's process, once that has become containerd or is a shell that has started it.
    private func identify(_ runtime: inout Node.Runtime, pid main: Int) {
        pid = ([main] + children(of: main)).first { containerdCommand(of: $0) != nil }
        guard let command = pid.flatMap(containerdCommand) else { return }
        let isDerived = files.text(Paths.applied + "/pid")?.words == ["\(main)"]
        runtime.applied = isDerived ? files.text(Paths.applied + "/settings") : nil
        let dump = isDerived ? files.text(Paths.applied + "/node.toml") : configuration(of: command)
        configure(&runtime, dump: dump, command: command)
    }

    private func children(of process: Int) -> [Int] {
        let list: [UInt8] = (try? readProcFile(files.root + "/proc/\(process)/task/\(process)/children")) ?? []
        return String(decoding: list, as: UTF8.self).words.compactMap { Int($0) }
    }

    /// Nil for another program. The unit may have given the process any name.
    private func containerdCommand(of process: Int) -> [String]? {
        let command: [String] = files.strings(of: process, "cmdline")
        guard let name = command.first else { return nil }
        let programs: [String] = [name, files.linkTarget("/proc/\(process)/exe") ?? ""]
        return programs.first { $0.lastComponent.hasPrefix("containerd") }.map { [$0] + command.dropFirst() }
    }

    /// Nil if containerd does not answer.
    private func ask(_ runtime: Node.Runtime) async -> Node.Runtime? {
        var runtime = runtime
        let client = ContainerdClient(socket: files.local(runtime.address), timeout: .seconds(10))
        guard let plugins = try? await client.plugins(), let version = try? await client.version(),
            let process = try? await client.pid()
        else { return nil }
        let hasFailed = plugins.contains { plugin in
            (plugin.type.contains("cri") || plugin.id == "cri") && plugin.hasInitErr
                && !plugin.initErr.message.contains("skip plugin")
        }
        runtime.health = hasFailed ? .broken : .up
        runtime.release = ContainerdRelease(version)
        runtime.instance = "\(files.text("/proc/sys/kernel/random/boot_id")?.words.first ?? ""):\(process)"
        runtime.hasSnapshotter = plugins.contains { $0.id == "chunkd" && !$0.hasInitErr }
        if let embedded = runtime.platform.embedded { identify(&runtime, embedded, pid: process) }
        runtime.skipsVerifiers = runtime.applied != nil && files.hasSkippedVerifiers
        // The node's configuration allowed only a part of the settings. It may allow all of them by now.
        if !hasFailed, runtime.applied != nil, let command = files.text(Paths.applied + "/command"),
            let current = tree("current", configuration(of: command.split(separator: "\0").map(String.init)))
        {
            runtime.config = ContainerdConfig(current)
        }
        return runtime
    }

    /// k3s hides containerd's command line. Its program is DATA/data/VERSION/bin/NAME.
    private func identify(_ runtime: inout Node.Runtime, _ embedded: NodePlatform.Embedded, pid process: Int) {
        pid = process
        let directory = (files.linkTarget("/proc/\(process)/exe") ?? "").parentDirectory
        let data = directory.parentDirectory.parentDirectory.parentDirectory
        let program = files.exists(data + embedded.program) ? data + embedded.program : directory + "/containerd"
        let config = data + embedded.config
        runtime.applied = runtime.hasSnapshotter ? files.text(Paths.applied + "/settings") : nil
        let dump =
            runtime.applied == nil
            ? configuration(of: [program, "-c", config]) : files.text(Paths.applied + "/node.toml")
        configure(&runtime, dump: dump, command: ["--root", data + "/agent/containerd"])
        runtime.launch = Result { () throws(InstallError) in
            guard let file = tree("file", files.text(config)) else { throw InstallError("cannot read \(config)") }
            return try Launch.importing(into: file, config: config, program: program)
        }
    }
}
