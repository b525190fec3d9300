internal import ChunkCore
internal import Containerd
internal import Foundation
internal import LinuxSystem
internal import NodePlan

/// Copies what decides how containerd reaches registries to HOST_DIR/node, which the agent's container mounts read-only.
struct SharedSettings {
    let desired: DesiredState
    let files: NodeFiles
    let releaseFiles: ReleaseFiles
    let runtime: Node.Runtime
    let log: InstallLog

    private var paths: Paths { desired.paths }

    /// For root and the agent's group alone.
    @discardableResult
    private func share(_ name: String, _ bytes: some Sequence<UInt8>) throws -> Bool {
        try files.update("\(paths.shared)/\(name)", Array(bytes), mode: 0o640, group: desired.gid)
    }

    func update(containerd: Int?, kubelet: Int?) throws {
        let variables = containerd.map { files.strings(of: $0, "environ") } ?? []
        try shareAuthorities(variables.joined(separator: "\n").assignments)
        // Without its configuration, what was copied stays.
        guard let config = runtime.config else { return }
        try share("sandbox-image", "\(config.sandboxImage ?? "")\n".utf8)
        try share(DestinationSwitches.fileName, DestinationSwitches(config).text.utf8)
        guard desired.isDefault else {
            for path in [paths.shared + "/proxy", paths.shared + "/providers", paths.providers] {
                try files.remove(path)
            }
            return
        }
        try shareProxy(variables)
        try shareHosts(config)
        if let kubelet { try shareProviders(of: kubelet) }
    }

    /// Lets the agent serve peers the layers that containerd has kept of the images on overlayfs, and notice its pulls.
    func shareContent(of images: [ContainerdImage]) throws {
        for (name, directory) in [("blobs", "blobs/sha256"), ("ingest", "ingest")] {
            let link: String = "\(paths.shared)/\(name)"
            let target: String = "\(runtime.root)/io.containerd.content.v1.content/\(directory)"
            // The agent's container could not start with a link that leads nowhere. Without one, containerd makes a directory.
            if files.kind(target) != S_IFDIR {
                if files.linkTarget(link) != nil { try files.remove(link) }
            } else if files.linkTarget(link) != target {
                files.removeIfEmpty(link)
                try files.link(link, to: target)
            }
        }
        let kept: [ContainerdImage] = images.filter {
            $0.snapshots["overlayfs"] != nil && !$0.name.hasPrefix("sha256:")
        }
        let lines = Set(kept.map { "\(ImageName.repository($0.name)) \($0.manifest)\n" })
        try share("images", lines.sorted().joined().utf8)
    }

    /// The CA certificates that a Go program trusts on this node: the first bundle, and the files of the usual directories.
    private func shareAuthorities(_ variables: [String: String]) throws {
        let given = variables.filter { !$0.value.isEmpty }
        let bundles =
            given["SSL_CERT_FILE"].map { [$0] } ?? [
                "/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/ca-bundle.pem",
                "/etc/ssl/cert.pem",
            ]
        var certificates: [[UInt8]] = []
        func add(_ bytes: [UInt8]?, from path: String) {
            let file = PEMFile(bytes ?? [])
            if let problem = file.problem { log.sayOnce("the agent may lack a CA of \(path): \(problem)") }
            certificates += file.certificates
        }
        for path in bundles {
            guard let bytes = files.read(path), !bytes.isEmpty else { continue }
            add(bytes, from: path)
            break
        }
        for directory in (given["SSL_CERT_DIR"] ?? "/etc/ssl/certs:/etc/pki/tls/certs").split(separator: ":") {
            // The links there lead to certificates that the bundle has.
            let local = files.local(String(directory))
            for name in files.names(String(directory))
            where FileMode(path: "\(local)/\(name)").map({ $0.mode & S_IFMT }) == S_IFREG {
                add(files.read("\(directory)/\(name)", limit: 1 << 20), from: "\(directory)/\(name)")
            }
        }
        add(NodeFiles(root: "").read("/etc/ssl/certs/ca-certificates.crt"), from: "chunkd's image")
        var seen: Set<[UInt8]> = []
        try share("ca-certificates.crt", certificates.filter { seen.insert($0).inserted }.joined())
    }

    private func shareProxy(_ variables: [String]) throws {
        let proxy = variables.filter {
            ["http_proxy=", "https_proxy=", "no_proxy="].contains(where: $0.lowercased().hasPrefix)
        }
        let wasThere = files.exists(paths.shared + "/proxy")
        if try share("proxy", proxy.sorted().map { $0 + "\n" }.joined().utf8), wasThere {
            log.say("containerd's proxy variables changed: the agent uses them from its next start")
        }
    }

    private func shareHosts(_ config: ContainerdConfig) throws {
        var sources = config.hostsDirectories(release: runtime.release)
        if config.hasInlineHosts, runtime.platform.embedded == nil, let inline = InlineHosts(config) {
            try files.update(paths.inlineHosts, to: inline)
            sources = [paths.inlineHosts]
        } else if config.hasInlineHosts {
            log.sayOnce(
                "containerd's registry.mirrors or registry.configs.*.tls cannot be moved to hosts.toml files: chunkd gets "
                    + "neither these settings nor the credentials of pulls, and containerd pulls the images that need them"
            )
        }
        // On a node from a node image, the directory is a link to the node's own, through which containerd pulls meanwhile.
        let isLink = files.linkTarget(paths.hosts) != nil
        let target = paths.hosts + (isLink ? ".new" : "")
        let run = try releaseFiles.chunkctl(
            "mirror", "derive", "--root", files.root, "--from", sources.joined(separator: ":"), "--for-containerd",
            target,
            "--for-agent", paths.shared + "/certs.d", "--group", "\(desired.gid)")
        _ = try run.result(of: "chunkctl mirror derive")
        for line in run.errors.lines where !line.isEmpty { log.sayOnce(line) }
        guard isLink else { return }
        try files.remove(paths.hosts)
        try Directory.rename(files.entry(target), to: files.entry(paths.hosts))
    }

    /// The plugins stay on the node, where `chunkctl serve-node` runs them with the kubelet's environment.
    private func shareProviders(of kubelet: Int) throws {
        try files.remove(paths.shared + "/providers/bin")
        let (command, embedded) = (files.strings(of: kubelet, "cmdline"), runtime.platform.embedded)
        // The kubelet may be restarting: what was copied stays.
        guard let config = command.flag("image-credential-provider-config") ?? embedded?.providerConfig,
            let plugins = command.flag("image-credential-provider-bin-dir") ?? embedded?.providerDirectory,
            let kind = files.kind(config)
        else { return }
        guard let contents = files.providerFiles(at: config, isDirectory: kind == S_IFDIR) else { return }
        let variables = files.strings(of: kubelet, "environ").filter { $0.contains("=") }.map { "ENV=\($0)" }
        let lines = (["CONFIG=\(config)", "BIN_DIR=\(plugins)"] + variables).filter { $0.lines.count == 1 }
        try files.update(paths.providers, Array(lines.map { $0 + "\n" }.joined().utf8), mode: 0o600)
        for (name, bytes) in contents { try share("providers/config/\(name)", bytes) }
        for name in files.names(paths.shared + "/providers/config") where contents[name] == nil {
            try files.remove("\(paths.shared)/providers/config/\(name)")
        }
    }
}

extension NodeFiles {
    /// Makes a hosts directory have exactly these registries.
    func update(_ directory: String, to hosts: InlineHosts) throws {
        for (name, text) in hosts.files { try update("\(directory)/\(name)/hosts.toml", Array(text.utf8)) }
        for name in names(directory) where hosts.files[name] == nil { try remove("\(directory)/\(name)") }
    }
}

extension NodeFiles {
    /// The configuration of credential providers, by file name. Nil if any of it is unreadable.
    func providerFiles(at path: String, isDirectory: Bool) -> [String: [UInt8]]? {
        tolerating("the credential providers are not updated") {
            let sources = try isDirectory ? checkedNames(path).map { ($0, "\(path)/\($0)") } : [("config.yaml", path)]
            return try Dictionary(uniqueKeysWithValues: sources).compactMapValues { try checkedRead($0) }
        }
    }
}
