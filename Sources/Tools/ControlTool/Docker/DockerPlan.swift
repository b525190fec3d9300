import Settings

/// The changes that make Docker use chunkd. It is stored before the first of them, so that they can be undone. Pure.
package struct DockerPlan: Codable, Sendable {
    package struct Change: Codable, Equatable, Sendable {
        package let path: String
        /// Nil if the file did not exist.
        package let before: String?
        package fileprivate(set) var after: String
    }

    static let recordFile = "/etc/chunkd/docker-setup.json"

    /// In the order of writing. daemon.json is last, when all that it names exists.
    package private(set) var changes: [Change] = []
    /// The configuration of containerd.service, if it changes.
    package private(set) var containerdFile: String?
    package let daemonFile: String
    /// Docker's socket, and containerd's socket after the setup.
    let dockerSocket: String
    package let containerdSocket: String
    /// Whether Docker kept its images in containerd before.
    let hadContainerdStore: Bool

    var replacesContainerd: Bool { containerdSocket == DockerUnits.containerdSocket }
    var changesSettings: Bool { changes.contains { $0.path == SettingsTable.defaultFile } }

    /// Throws if the host is not suitable.
    package init(_ host: DockerHost, dockerSocket: String) throws {
        let (info, socket) = (host.info, host.snapshotter.socket)
        for (option, name) in [("name=userns", "userns-remap"), ("name=selinux", "selinux-enabled")]
        where info.securityOptions?.contains(option) == true {
            throw ToolError("unsupported", "chunkd does not support Docker's option \(name)")
        }
        if let name = DaemonFile.unsupportedOption(in: host.files[host.daemonFile] ?? "") {
            throw ToolError(
                "unsupported", "chunkd does not support Docker's option \(name), which \(host.daemonFile) sets")
        }
        (daemonFile, self.dockerSocket, hadContainerdStore) = (host.daemonFile, dockerSocket, info.usesContainerdStore)
        if case .child = host.containerd {
            containerdSocket = DockerUnits.containerdSocket
        } else {
            containerdSocket = info.containerd?.address ?? ""
        }
        var texts: [(path: String, text: String)] = []
        if !host.snapshotter.enabled {
            let path = SettingsTable.defaultFile
            let old = Array((host.files[path] ?? "").utf8)
            let new = try SettingsAddition.adding([("enabled", "true")], section: "snapshotter", to: old, file: path)
            texts.append((path, String(decoding: new, as: UTF8.self)))
        }
        switch host.containerd {
        case .service(let path, knownSocket: nil):
            containerdFile = path
            texts.append((path, (host.files[path] ?? "version = 2\n") + "\n" + DockerUnits.proxyPlugin(socket)))
        case .service(let path, let known?):
            guard known == socket else {
                throw ToolError(
                    "conflict", "containerd looks for chunkd at \(known), and snapshotter.socket is \(socket)",
                    hint: "correct [proxy_plugins.chunkd] in \(path)")
            }
        case .child(let program):
            let config = DockerUnits.containerdConfig(dockerRoot: info.root, snapshotter: socket)
            texts.append((DockerUnits.containerdConfigFile, config))
            texts.append(
                (DockerUnits.containerdFile, DockerUnits.containerdUnit(program: program, dockerRoot: info.root)))
        }
        let plugin = DockerUnits.pluginUnit(
            chunkctl: host.chunkctl, address: containerdSocket, namespace: info.containerd?.namespace ?? "moby")
        texts.append((DockerUnits.pluginFile, plugin))
        texts.append((DockerUnits.dropInFile, DockerUnits.dropIn(hasContainerd: replacesContainerd)))
        guard let daemon = DaemonFile.adding(to: host.files[daemonFile] ?? "", containerd: newContainerd) else {
            throw Self.invalid(daemonFile, host.files[daemonFile] ?? "")
        }
        texts.append((daemonFile, daemon))
        changes = texts.map { Change(path: $0.path, before: host.files[$0.path], after: $0.text) }
    }

    private var newContainerd: String? { replacesContainerd ? containerdSocket : nil }

    private static func invalid(_ path: String, _ text: String) -> ToolError {
        ToolError("configuration", "\(path) is not a valid configuration of Docker: \(DaemonFile.mistake(in: text))")
    }

    /// Adds what the setup of an earlier release has left out, and returns the files to write. Later edits are kept.
    /// - Parameter current: the text of a file; nil if it does not exist.
    mutating func upgrade(current: (String) throws -> String?) throws -> [(path: String, text: String)] {
        var files: [(path: String, text: String)] = []
        for (index, change) in changes.enumerated()
        where [daemonFile, DockerUnits.containerdConfigFile].contains(change.path) {
            guard let old = try current(change.path) else { continue }
            let text: String? =
                change.path == daemonFile ? DaemonFile.upgrading(old) : DockerUnits.upgrading(containerdConfig: old)
            guard let text else { throw Self.invalid(daemonFile, old) }
            guard text != old else { continue }
            files.append((change.path, text))
            if old == change.after { changes[index].after = text }
        }
        return files
    }

    /// What the undo makes of a file that now has the text `current`; nil for no file. Later edits are kept.
    package func restored(_ change: Change, current: String?) throws -> String? {
        if current == change.after || DockerUnits.paths.contains(change.path) { return change.before }
        guard let current, current != change.before, change.path == daemonFile else { return current }
        guard let text = DaemonFile.removing(from: current, original: change.before ?? "", containerd: newContainerd)
        else { throw Self.invalid(daemonFile, current) }
        return text
    }

    /// What users lose sight of when Docker leaves its current storage driver; nil if nothing.
    package static func hidden(_ info: DockerInfo, keepsImages: Bool) -> String? {
        let counts = [(keepsImages ? 0 : info.images, "image"), (info.containers, "container")].filter { $0.0 > 0 }
        guard !counts.isEmpty else { return nil }
        let what = counts.map { "\($0) \($1)\($0 == 1 ? "" : "s")" }.joined(separator: " and ")
        let volumes = " The containers' volumes will look unused, so `docker volume prune` would delete them."
        return "Docker will no longer show \(what) of the storage driver \(info.driver). The data stays on disk."
            + (info.containers > 0 ? volumes : "")
    }

    /// The changed files, each with its new lines.
    var summary: String {
        changes.map { change in
            // A rewritten daemon.json has another layout, and its lines gain commas.
            let formatted = change.before.flatMap(DaemonFile.members).flatMap(DaemonFile.text) ?? ""
            let lines = [change.before ?? "", formatted].flatMap { $0.split(whereSeparator: \.isNewline) }
            let old = Set(lines + lines.map { $0 + "," })
            let added = change.after.split(whereSeparator: \.isNewline).filter { !old.contains($0) }.map {
                "\n    + \($0)"
            }
            return "\(change.before == nil ? "create" : "change") \(change.path)" + added.joined()
        }.joined(separator: "\n") + "\nrestart " + restarts
    }

    var restarts: String {
        ((changesSettings ? ["chunkd"] : []) + (containerdFile == nil ? [] : ["containerd"]) + ["docker"])
            .joined(separator: ", ")
    }
}
