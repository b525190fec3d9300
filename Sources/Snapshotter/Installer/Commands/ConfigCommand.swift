internal import Foundation
internal import LinuxSystem
internal import NodePlan
internal import TOMLReading

/// What the entry point `containerd-config` does. The node's own files are never edited: the configuration with chunkd is
/// derived again at every start of containerd.
struct ConfigCommand {
    private let files = NodeFiles(root: "")
    private let applied = Environment.all["CONTAINERD_APPLIED"] ?? Paths.applied

    private static let localPullsMark: String =
        "# chunkd has selected local pulls. chunksnap refuses them if this host gets image verifiers.\n"

    /// False for an invalid command line.
    func run(_ verb: String, _ words: [String]) async throws -> Bool {
        switch (verb, words.count) {
        case ("dump", 1...): print(try files.dump(words), terminator: "")
        case ("get", 2): print(Self.setting(words[1], of: try config(read(words[0]))) ?? "")
        case ("derive", 2):
            let wanted = try settings(read(words[1]))
            guard !wanted.hasClass else {
                throw InstallError("CLASS=true: chunkd has no runtime class. Delete that line, and set DEFAULT=true")
            }
            let node: ContainerdConfig = try config(read(words[0]))
            let derivation = try Derivation(node, wanted, hasVerifiers: hasVerifiers(node))
            let mark = derivation.leavesTransferService ? Self.localPullsMark : ""
            print(Derivation.hostHeader + mark + derivation.config.document, terminator: "")
        case ("prepare", 2...): try prepare(words[0], importing: nil, command: Array(words[1...]))
        case ("import", 3...):
            await awaitSnapshotter(words[0])
            try prepare(words[0], importing: words[1], command: Array(words[2...]))
        case ("follow", 1):
            await awaitSnapshotter(words[0])
            try follow(Paths(directory: words[0].parentDirectory))
        default: return false
        }
        return true
    }

    private func read(_ path: String) throws -> String {
        let file = path == "-" ? File(owning: dup(STDIN_FILENO)) : try File(path: path, flags: O_RDONLY)
        return String(decoding: try file.readToEnd(limit: ContainerdConfig.maxBytes, path: path), as: UTF8.self)
    }

    private func config(_ dump: String) throws -> ContainerdConfig { ContainerdConfig(try TOML(parsing: dump)) }

    /// Runs before each start of a host's containerd, whose derived file is not written again.
    func linkSkippedVerifiers() throws {
        let link = applied + "/" + Paths.skippedVerifiers.lastComponent
        guard let text = try files.checkedText(Paths.containerdConfig, limit: ContainerdConfig.maxBytes),
            text.contains(Self.localPullsMark), text.contains("use_local_image_pull = true"),
            let directory = try config(text).verifierDirectory
        else { return try files.remove(link) }
        try files.link(link, to: directory)
    }

    private func hasVerifiers(_ node: ContainerdConfig) -> Bool { node.verifierDirectory.flatMap(files.kind) != nil }

    private func settings(_ text: String) throws -> ContainerdSettings {
        guard let settings = ContainerdSettings(text: text) else {
            throw InstallError("expected the settings SOCKET, STATE_DIR, HOSTS_DIR, and DEFAULT as true or false")
        }
        return settings
    }

    private static func setting(_ name: String, of config: ContainerdConfig) -> String? {
        let settings = [
            "snapshotter": config.snapshotter, "root": config.root, "hosts": config.hostsPath,
            "sandbox": config.sandboxImage,
            "address": config.address ?? ContainerdConfig.defaultAddress, "discard": "\(config.discardsLayers)",
            "selinux": "\(config.usesSELinux)", "legacy": "\(config.hasInlineHosts)",
        ]
        return settings[name] ?? nil
    }

    /// Only for the verbs of `ExecStartPre=`, which has a time limit of its own. In `prepare`, the wait would shorten
    /// containerd's.
    private func awaitSnapshotter(_ path: String) async {
        guard let wanted = files.text(path).flatMap(ContainerdSettings.init), wanted.isDefault,
            Paths(directory: path.parentDirectory).settlerFiles.allSatisfy(files.exists), !files.exists(Paths.bypass)
        else { return }
        await SnapshotterWait(socket: wanted.socket).run()
    }

    /// Runs before each start. systemd looks up `ExecStart=` only afterwards, so a reload applies to the same start.
    private func follow(_ paths: Paths) throws {
        let update = StartCommand.Update(try files.unitText(.standard), paths) { files.text($0) }
        if let text = update.dropIn { try files.update(NodePlatform.standard.commandDropIn, Array(text.utf8)) }
        if update.reloadsSystemd { try Systemd(files).reload() }
    }

    /// Throws if this start must do without chunkd.
    private func admit(_ node: ContainerdConfig, _ paths: Paths) throws {
        if let failed = files.text(Paths.bypass) {
            try files.remove(Paths.bypass)
            if failed == node.fingerprint { throw InstallError("the last start with chunkd's settings has failed") }
        }
        // The entry point also works without the installer.
        guard files.text(Paths.unit(Units.settler))?.words.contains(paths.settings) == true else { return }
        if let lost = paths.settlerFiles.first(where: { !files.exists($0) }) {
            throw InstallError("\(lost) is missing")
        }
    }

    /// Writes the files for one start. containerd parses the result first: if it exited on it, the node would be down.
    private func prepare(_ path: String, importing file: String?, command: [String]) throws {
        // k3s writes its file after this step, and its containerd reads that file itself.
        if file == nil { try ContainerdConfig.requireFile(of: command) { access($0, F_OK) == 0 } }
        let (wanted, dump) = (try self.settings(read(path)), try files.dump(command))
        let node = try config(dump)
        try admit(node, Paths(directory: path.parentDirectory))
        let settings = wanted.fitting(node)
        do { _ = try Derivation(node, wanted) } catch {
            guard settings != wanted else { throw error }
            InstallLog().say("\(error): chunkd stays registered, but is not the default snapshotter")
        }
        let derivation = try Derivation(node, settings, canDrop: file == nil, hasVerifiers: hasVerifiers(node))
        // chunksnap follows the link. The files may hold passwords of registries.
        try files.makeDirectory(applied, mode: 0o711)
        if derivation.leavesTransferService, let directory = node.verifierDirectory {
            try files.link(applied + "/" + Paths.skippedVerifiers.lastComponent, to: directory)
        }
        try files.write(applied + "/node.toml", dump, mode: 0o600)
        if let file {
            let changes = derivation.changes.merging(.table(["version": .literal("3")]))
            try files.write(file, Derivation.header + changes.document, mode: 0o600)
            try files.write(applied + "/config.toml", files.dump(command), mode: 0o600)
        } else {
            try files.write(applied + "/config.toml", Derivation.header + derivation.config.document, mode: 0o600)
            if settings != wanted {
                try files.write(applied + "/command", command.joined(separator: "\0"), mode: 0o600)
            }
            _ = try files.dump(Self.withoutConfig(command) + ["--config", applied + "/config.toml"])
        }
        try linkHosts(settings.hostsDirectory, node, isTranslated: derivation.isTranslated, program: command[0])
        let suffix = derivation.isTranslated ? ContainerdSettings.translatedLine : ""
        try files.write(applied + "/settings", settings.text + suffix, mode: 0o600)
    }

    private static func withoutConfig(_ command: [String]) -> [String] {
        let names = ["-c", "-config", "--config"]
        return zip([""] + command, command).filter { previous, word in
            !names.contains(previous) && !names.contains(String(word.prefix { $0 != "=" }))
        }.map(\.1)
    }

    /// Until a pod has made the hosts directory, as on a node from a node image, it stands for the node's own.
    private func linkHosts(_ path: String, _ node: ContainerdConfig, isTranslated: Bool, program: String) throws {
        guard !path.isEmpty, files.linkTarget(path) != nil || !files.exists(path) else { return }
        if isTranslated, let inline = InlineHosts(node) {
            let directory = Paths(directory: path.parentDirectory).inlineHosts
            try files.update(directory, to: inline)
            return try files.link(path, to: directory)
        }
        let own = node.hostsDirectories(release: ContainerdRelease(try files.run([program, "--version"]).output))
        guard let target = own.first(where: files.exists) ?? own.first else { return try files.remove(path) }
        if target != path { try files.link(path, to: target) }
    }
}
