import Concurrency
import Containerd
import Glibc
import LinuxSystem
import RegistryClient

/// Performs a `DockerPlan`, and takes it back. `undo` works after any part of `apply`, and can be repeated.
struct DockerSwitch: Sendable {
    let plan: DockerPlan

    /// The plan of an earlier setup; nil without one. Blocks.
    static func recorded() throws -> DockerSwitch? {
        // It has up to three files twice, with escapes.
        guard let bytes = try EditedFile(DockerPlan.recordFile).read(limit: 16 * DaemonFile.maxBytes) else {
            return nil
        }
        guard let plan = try? OCIJSON.decode(DockerPlan.self, from: bytes) else {
            throw ToolError("configuration", "\(DockerPlan.recordFile) is damaged", hint: "see docs/install/docker.md")
        }
        return DockerSwitch(plan: plan)
    }

    /// Asks dockerd whether it would start with the new daemon.json and its present flags. Blocks.
    func validate(with dockerd: HostProcess) throws {
        let folder = try TemporaryFolder()
        defer { folder.remove() }
        let file = folder.path + "/daemon.json"
        try NewFile.write(Array((plan.changes.last?.after ?? "").utf8), to: file)
        do {
            try dockerd.runAgain(dockerd.arguments + ["--validate", "--config-file", file])
        } catch let error as ToolError {
            throw ToolError(
                "configuration", "Docker would not start: " + error.message.replacing(file, with: plan.daemonFile),
                hint: "correct \(plan.daemonFile) or the flags in docker.service")
        }
    }

    func apply() async throws {
        try await OwnThread.run {
            try Self.record(plan)
            for change in plan.changes { try Self.write(change.after, to: change.path) }
            try Self.systemctl("daemon-reload")
            try Self.systemctl(plan.changesSettings ? "restart" : "start", "chunksnap", "chunkd")
            try Self.systemctl("start", DockerUnits.plugin)
            try restartDocker()
            try Self.systemctl("is-active", "chunksnap")
        }
        let info = try await DockerInfo.read(socket: plan.dockerSocket)
        guard info.usesChunkd, info.usesPlugin else {
            throw ToolError("failed", "Docker ignores \(plan.daemonFile): its storage driver is \(info.driver)")
        }
        // Docker starts even if containerd lacks the snapshotter.
        guard try await ContainerdClient(socket: plan.containerdSocket).hasSnapshotter(DaemonFile.name) else {
            throw ToolError("failed", "containerd has not loaded the snapshotter chunkd")
        }
    }

    /// Brings the files of an earlier setup up to date. Docker's containers keep running.
    func upgrade() async throws {
        let changed: [String] = try await OwnThread.run {
            var plan: DockerPlan = plan
            let files = try plan.upgrade(current: DockerHost.text)
            if !files.isEmpty { try Self.record(plan) }
            for (path, text) in files { try Self.write(text, to: path) }
            return files.map(\.path)
        }
        guard changed.contains(plan.daemonFile) else { return }
        try await OwnThread.run {
            if try HostProcess(unit: "docker.service") != nil { try Self.systemctl("reload", "docker") }
        }
    }

    private static func record(_ plan: DockerPlan) throws {
        // daemon.json may have a proxy's password.
        try EditedFile(DockerPlan.recordFile).write(try OCIJSON.encode(plan), mode: 0o600)
    }

    /// The files that `undo` would write, with their texts, and those that it leaves because they were edited. Blocks.
    func restorations() throws -> (files: [(path: String, text: String?)], kept: [String]) {
        var (files, kept) = ([(path: String, text: String?)](), [String]())
        for change in plan.changes.reversed() {
            let current = try DockerHost.text(of: change.path)
            let text = try plan.restored(change, current: current)
            if text != current {
                files.append((change.path, text))
            } else if current != nil, current != change.before, change.path != plan.daemonFile {
                kept.append(change.path)
            }
        }
        return (files, kept)
    }

    func undo() async throws {
        try await OwnThread.run {
            for (path, text) in try restorations().files { try Self.write(text, to: path) }
            try removeDrafts()
            rmdir(EditedFile.directory(of: DockerUnits.dropInFile))
            try Self.systemctl("daemon-reload")
            // After an interrupted setup, systemd may not know these units.
            for unit in ["docker", DockerUnits.containerd, DockerUnits.plugin] { try? Self.systemctl("stop", unit) }
            unlink(DockerPlugin.socket)
            // Docker has to come back even if chunkd does not.
            if plan.changesSettings {
                tolerating("cannot restart chunkd") { try Self.systemctl("try-restart", "chunksnap", "chunkd") }
            }
            try restartDocker()
            try Self.write(nil, to: DockerPlan.recordFile)
        }
    }

    /// Removes the temporary files of `EditedFile`, which a killed setup leaves.
    private func removeDrafts() throws {
        let directories = Set(try plan.changes.map { EditedFile.directory(of: try EditedFile($0.path).path) })
        for directory in directories {
            let names: [String]? = tolerating("cannot look for temporary files", mayBeMissing: true) {
                try Directory.names(Directory.resolved(directory))
            }
            for name in names ?? [] where name.hasPrefix(".chunkd-") && name.hasSuffix(".new") {
                unlink("\(directory)/\(name)")
            }
        }
    }

    private func restartDocker() throws {
        // Docker's unit allows three starts a minute, and its socket fails with it.
        for unit in ["containerd", "docker", "docker.socket"] { try? Self.systemctl("reset-failed", unit) }
        if plan.containerdFile != nil { try Self.systemctl("restart", "containerd") }
        try Self.systemctl("restart", "docker")
    }

    private static func systemctl(_ words: String...) throws {
        do { try HostCommand.run(["systemctl"] + words) } catch let error as ToolError {
            throw ToolError(error.code, "`systemctl \(words.joined(separator: " "))` failed: \(error.message)")
        }
    }

    private static func write(_ text: String?, to path: String) throws {
        let file = try EditedFile(path)
        guard let text else {
            guard unlink(file.path) == 0 || errno == ENOENT else { throw SystemError(errno, "unlink", path) }
            return
        }
        let directory = EditedFile.directory(of: file.path)
        if !Directory.exists(directory) { try Directory.create(directory, mode: 0o755) }
        try file.write(Array(text.utf8), mode: 0o644)
    }
}
