import ArgumentParser
import Concurrency
import Containerd
import ControlAPI
import Glibc
import LinuxSystem
import Settings

struct DockerCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "docker", abstract: "Make Docker Engine start containers lazily.",
        discussion: """
            EXAMPLES:
              chunkctl docker setup --dry-run
              chunkctl docker setup
              chunkctl docker undo

            Run them as root, on a host where systemd runs Docker 27 or later.
            """,
        subcommands: [
            DockerSetupCommand.self, DockerUndoCommand.self, DockerUpgradeCommand.self, DockerPluginCommand.self,
        ])
}

struct DockerSwitchOptions: ParsableArguments {
    @Flag(help: "Print the changes, and make none.")
    var dryRun = false

    @Flag(help: "Continue although Docker will no longer show its images or containers.")
    var yes = false

    /// Keeps a second command out until the result is released.
    func begin() throws -> File {
        guard geteuid() == 0 else { throw ToolError("forbidden", "this command needs root") }
        guard Directory.exists("/run/systemd/system") else {
            throw ToolError("unsupported", "this command needs systemd", hint: "see docs/install/docker.md")
        }
        do throws(SystemError) { return try EditedFile(DockerPlan.recordFile).lock() } catch {
            guard error.errno == EWOULDBLOCK else {
                throw ToolError("system", "\(error)", hint: "install chunkd first")
            }
            throw ToolError("conflict", "another chunkctl is changing this host")
        }
    }

    /// Warns, and throws unless the restart of Docker may go ahead. A dry run only warns.
    func confirm(_ warning: String?, active: Int) throws {
        let running = "Docker has running containers (\(active)), which would stop and not start again"
        if let warning { Console.note("chunkctl: warning: \(warning)") }
        if dryRun, active > 0 { Console.note("chunkctl: warning: \(running)") }
        if dryRun { return }
        guard active <= 0 else { throw ToolError("conflict", running, hint: "stop them first; nothing was changed") }
        guard warning == nil || yes else {
            throw ToolError("conflict", "nothing was changed", hint: "to continue, add --yes")
        }
    }
}

struct DockerSetupCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "setup", abstract: "Make chunkd Docker's storage driver, and restart Docker.",
        discussion: """
            EXAMPLES:
              chunkctl docker setup --dry-run
              chunkctl docker setup --yes

            Changes daemon.json and containerd's configuration, and adds a plugin that downloads layers for docker \
            save, push, tag and commit. If Docker does not start, everything is changed back.
            """)

    @OptionGroup var options: DockerSwitchOptions

    @Option(help: ArgumentHelp("Docker's socket.", valueName: "path"))
    var dockerSocket = DockerInfo.defaultSocket

    func run() async throws {
        let lock = try options.begin()
        defer { withExtendedLifetime(lock) {} }
        if let earlier = try await OwnThread.run({ try DockerSwitch.recorded() }) {
            guard let info = try? await DockerInfo.read(socket: earlier.plan.dockerSocket), info.usesChunkd,
                info.usesPlugin
            else {
                throw ToolError(
                    "conflict", "an earlier setup was interrupted, or Docker has changed since",
                    hint: "run chunkctl docker undo first")
            }
            if !options.dryRun { try await earlier.upgrade() }
            return try Console.write("Docker already uses chunkd.")
        }
        let info = try await DockerInfo.read(socket: dockerSocket)
        let change = try await OwnThread.run { [dockerSocket] in
            guard let dockerd = try HostProcess(unit: "docker.service") else {
                throw ToolError(
                    "unsupported", "Docker does not run as docker.service", hint: "see docs/install/docker.md")
            }
            let change = DockerSwitch(
                plan: try DockerPlan(try DockerHost(info, dockerd: dockerd), dockerSocket: dockerSocket))
            try change.validate(with: dockerd)
            return change
        }
        if options.dryRun { try Console.write(change.plan.summary) }
        if let defect = info.inspectionDefect {
            Console.note("chunkctl: warning: \(defect.found). This is \(info.version): \(defect.advice)")
        }
        let hidden = info.usesChunkd ? nil : DockerPlan.hidden(info, keepsImages: info.usesContainerdStore)
        try options.confirm(
            hidden.map { $0 + " `chunkctl docker undo` shows it again." }, active: info.activeContainers)
        if options.dryRun { return }
        do { try await change.apply() } catch { throw await Self.rollBack(change, after: ToolError(error)) }
        try Console.write("Docker uses chunkd. Restarted: \(change.plan.restarts).")
        if !Directory.exists("/etc/chunkd/indexers.pem") {
            Console.note("chunkctl: pulls are not lazy until this host trusts an indexer: docs/use/indexes.md")
        }
    }

    private static func rollBack(_ change: DockerSwitch, after failure: ToolError) async -> ToolError {
        do { try await change.undo() } catch {
            return ToolError(
                failure.code, "\(failure.message). Changing back failed too: \(ToolError(error).message)",
                hint: "correct the cause, and run chunkctl docker undo")
        }
        return ToolError(
            failure.code, failure.message,
            hint:
                "Everything was changed back, and Docker runs as before. See journalctl -u docker -u containerd -u 'chunk*'"
        )
    }
}

struct DockerUpgradeCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "upgrade", abstract: "Add the settings that an earlier release's setup did not make.",
        discussion: """
            EXAMPLES:
              chunkctl docker upgrade

            An upgrade of chunkd runs it. Docker reloads its settings, and does not restart.
            """, shouldDisplay: false)

    func run() async throws {
        let lock = try DockerSwitchOptions.parse([]).begin()
        defer { withExtendedLifetime(lock) {} }
        try await OwnThread.run { try DockerSwitch.recorded() }?.upgrade()
    }
}

struct DockerUndoCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "undo", abstract: "Return Docker to its previous storage driver, and restart it.",
        discussion: """
            EXAMPLES:
              chunkctl docker undo --dry-run
              chunkctl docker undo

            Later edits of daemon.json are kept. It also works after an interrupted setup, and while Docker is down.
            """)

    @OptionGroup var options: DockerSwitchOptions

    func run() async throws {
        let lock = try options.begin()
        defer { withExtendedLifetime(lock) {} }
        guard let change = try await OwnThread.run({ try DockerSwitch.recorded() }) else {
            return try Console.write("Nothing to undo.")
        }
        let plan = change.plan
        let (files, kept) = try await OwnThread.run { try change.restorations() }
        if options.dryRun {
            let lines = files.map { ($0.text == nil ? "remove " : "restore ") + $0.path }
            try Console.write((lines + ["restart " + plan.restarts]).joined(separator: "\n"))
        }
        let info = try? await DockerInfo.read(socket: plan.dockerSocket)
        var warning: String? = "Docker does not answer. It will no longer show what it has on chunkd."
        if let info { warning = info.usesChunkd ? DockerPlan.hidden(info, keepsImages: plan.hadContainerdStore) : nil }
        try options.confirm(warning, active: info?.activeContainers ?? 0)
        for path in kept { Console.note("chunkctl: \(path) was edited since the setup, and keeps chunkd's lines") }
        if options.dryRun { return }
        if plan.hadContainerdStore, let containerd = info?.containerd { try await Self.fetchLayers(containerd) }
        try await change.undo()
        try Console.write("Docker no longer uses chunkd. Restarted: \(plan.restarts).")
    }

    /// Docker will still list these images, and needs their layers to unpack them for its other driver.
    private static func fetchLayers(_ containerd: DockerInfo.Containerd) async throws {
        let store = LayerImporter(
            containerd: ContainerdClient(socket: containerd.address, namespace: containerd.namespace))
        let images = try await store.images(nil)
        let origins = try LayerOrigins(try SettingsLoader().load(), try RegistryOptions.parse([]), for: images)
        let failures = try await store.complete(images, from: origins) { Console.note($0) }
        guard failures.isEmpty else {
            throw ToolError(
                "failed", failures.joined(separator: "; "),
                hint: "nothing was changed: remove these images, or try again")
        }
    }
}

struct DockerPluginCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "plugin", abstract: "Run the plugin that downloads layers for docker save, push, tag and commit.",
        discussion: """
            EXAMPLES:
              chunkctl docker plugin --namespace moby

            chunkctl docker setup runs it as chunkd-docker.service.
            """, shouldDisplay: false)

    @OptionGroup var containerd: ContainerdOptions
    @OptionGroup var registry: RegistryOptions
    @OptionGroup var connection: ConnectionOptions

    func run() async throws {
        let store = containerd.store
        let pulled = PulledImages(store.containerd, connection)
        let following = Task { try await PulledImages.repeating(pulled.reportNew, onFailure: PulledImages.complain) }
        defer { following.cancel() }
        try await DockerPlugin.serve(pulled, SharedLayers(store.containerd, connection)) { [self] names in
            let images = try await store.images(names.map(ImageSelector.init))
            // The settings are read only now, so that an error in them does not stop Docker.
            let origins = try LayerOrigins(try connection.settings(), registry, for: images)
            return try await store.complete(images, from: origins) { Console.note($0) }
        }
    }
}
