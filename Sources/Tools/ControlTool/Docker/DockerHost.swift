import Glibc
import LinuxSystem
import Settings

/// What the setup has to know about a host with Docker.
package struct DockerHost: Sendable {
    package enum Containerd: Sendable {
        /// containerd.service. `knownSocket` is the address of the snapshotter chunkd, if it has one.
        case service(configFile: String, knownSocket: String?)
        /// A child of dockerd, which overwrites its configuration at every start.
        case child(program: String)
    }

    package var info: DockerInfo
    package var daemonFile: String
    package var containerd: Containerd
    package var snapshotter: AgentSettings.Snapshotter
    package var chunkctl: String
    /// The files that the setup may change, as far as they exist.
    package var files: [String: String]

    package init(
        info: DockerInfo, daemonFile: String, containerd: Containerd, snapshotter: AgentSettings.Snapshotter,
        chunkctl: String, files: [String: String] = [:]
    ) {
        (self.info, self.daemonFile, self.containerd) = (info, daemonFile, containerd)
        (self.snapshotter, self.chunkctl, self.files) = (snapshotter, chunkctl, files)
    }
}

/// A running program of the host. Every call blocks.
struct HostProcess: Sendable {
    let pid: Int32
    /// Without the program's name.
    let arguments: [String]

    init(pid: Int32) throws {
        self.pid = pid
        let words = try readProcFile("/proc/\(pid)/cmdline").dropLast()
            .split(separator: 0, omittingEmptySubsequences: false)
        arguments = words.dropFirst().map { String(decoding: $0, as: UTF8.self) }
    }

    /// The main process of a unit; nil if it is not running.
    init?(unit: String) throws {
        let answer = try HostCommand.run(["systemctl", "show", "--value", "--property", "MainPID", unit])
        guard let pid = Int32(answer.filter(\.isNumber)), pid > 0 else { return nil }
        try self.init(pid: pid)
    }

    /// The process that listens on a socket.
    init(socket: String) throws {
        try self.init(pid: try PacketSocket(owning: try StreamListener.connect(path: socket)).peer().pid)
    }

    private var image: String { "/proc/\(pid)/exe" }
    var program: String { (NodeRoot.linkTarget(image) ?? image).replacing(" (deleted)", with: "") }

    /// Runs the same program, even if an upgrade has replaced its file, and returns its standard output.
    @discardableResult
    func runAgain(_ arguments: [String]) throws -> String {
        do { return try HostCommand.run(["env", image] + arguments) } catch let error as ToolError {
            throw ToolError(error.code, program + error.message.trimmingPrefix("env"))
        }
    }

    func isChild(of other: HostProcess) throws -> Bool {
        String(decoding: try readProcFile("/proc/\(pid)/status"), as: UTF8.self).contains("\nPPid:\t\(other.pid)\n")
    }

    /// The last value of an option with one of these names.
    func option(_ names: String...) -> String? {
        zip(arguments, arguments.dropFirst() + [""]).compactMap { word, next in
            names.contains(word)
                ? next : names.first { word.hasPrefix($0 + "=") }.map { String(word.dropFirst($0.count + 1)) }
        }.last
    }
}

enum HostCommand {
    /// Docker's unit has no limit of its own for a start.
    private static let seconds = 180

    /// The standard output of a program that succeeds. Blocks.
    @discardableResult
    static func run(_ words: [String]) throws -> String {
        let result = try SupportCapture.program(words[0], Array(words.dropFirst()), seconds: seconds)
        if let error = result.error { throw ToolError("system", error) }
        return String(decoding: result.bytes, as: UTF8.self)
    }
}

extension DockerHost {
    /// Reads the host. Blocks.
    init(_ info: DockerInfo, dockerd: HostProcess) throws {
        guard let address = info.containerd?.address else {
            throw ToolError("unsupported", "Docker \(info.version) is too old: chunkd needs Docker 27 or later")
        }
        let process = try HostProcess(socket: address)
        let containerd: Containerd
        var paths = [SettingsTable.defaultFile, dockerd.option("--config-file") ?? "/etc/docker/daemon.json"]
        if try process.isChild(of: dockerd) {
            containerd = .child(program: process.program)
        } else if try HostProcess(unit: "containerd.service")?.pid == process.pid {
            let named = process.option("--config", "-config", "-c")
            let dump = try process.runAgain((named.map { ["--config", $0] } ?? []) + ["config", "dump"])
            paths.append(named ?? "/etc/containerd/config.toml")
            containerd = .service(configFile: paths[2], knownSocket: ContainerdConfiguration(dump: dump).address)
        } else {
            throw ToolError(
                "unsupported", "the containerd at \(address) is neither containerd.service nor dockerd's child")
        }
        self.init(
            info: info, daemonFile: paths[1], containerd: containerd,
            snapshotter: try SettingsLoader().load().snapshotter,
            chunkctl: EditedFile.directory(of: try HostProcess(pid: getpid()).program) + "/chunkctl")
        for path in paths + DockerUnits.paths { files[path] = try Self.text(of: path) }
    }

    /// Nil if the file does not exist.
    static func text(of path: String) throws -> String? {
        guard let bytes = try EditedFile(path).read(limit: DaemonFile.maxBytes) else { return nil }
        guard let text = String(validating: bytes, as: UTF8.self) else {
            throw ToolError("configuration", "\(path) is not in UTF-8")
        }
        return text
    }
}
