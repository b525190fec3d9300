/// containerd's configuration with chunkd, derived from the node's own.
package struct Derivation: Equatable, Sendable {
    /// The whole configuration.
    package let config: TOML
    /// Only what differs, for a containerd that imports it.
    package let changes: TOML
    /// Whether inline mirrors and TLS settings were dropped, because the hosts directory has them.
    package let isTranslated: Bool

    package static let header =
        "# Derived by chunkd at each start of containerd. Change the node's own configuration, not this file.\n"

    #if arch(arm64)
        private static let architecture = "arm64"
    #else
        private static let architecture = "amd64"
    #endif

    /// The second entry of containerd 2.3's `defaultUnpackConfig`, which a dump does not show.
    private static var erofsEntry: TOML {
        .table([
            "platform": .string("linux(+erofs)/" + architecture), "snapshotter": .string("erofs"),
            "differ": .string("erofs"), "optional": .literal("true"),
        ])
    }

    /// - Parameter canDrop: false if the node's settings stay in force, as they do below an imported file.
    package init(_ node: ContainerdConfig, _ settings: ContainerdSettings, canDrop: Bool = true) throws(InstallError) {
        guard node.tree[["proxy_plugins", "chunkd"]] == nil else {
            throw InstallError("containerd already has a snapshotter named chunkd in its own configuration")
        }
        guard let snapshotter = node.snapshotter else { throw InstallError("containerd has no CRI plugin") }
        guard let name = node.value(node.runtimePlugin + ["containerd", "default_runtime_name"]),
            let model = node.tree[node.runtimes + [name]], model[["snapshotter"]] != nil
        else { throw InstallError("containerd 1.7 or later is required, with a default runtime") }

        var (base, changes) = (node.tree, TOML.table([:]))
        // The dump has the imported files merged in.
        base[["imports"]] = .array([])
        isTranslated = canDrop && !settings.hostsDirectory.isEmpty && node.hasInlineHosts && InlineHosts(node) != nil
        if isTranslated {
            base[node.registry + ["mirrors"]] = nil
            for host in node.inlineTLS.keys { base[node.registry + ["configs", host, "tls"]] = nil }
        }
        if !settings.hostsDirectory.isEmpty, isTranslated || !node.hasInlineHosts {
            changes[node.registry + ["config_path"]] = .string(settings.hostsDirectory)
        }
        Self.outlastSlowShims(in: &changes, node)
        Self.addPlugin(to: &changes, node, settings, replacing: snapshotter)
        if settings.isDefault { try Self.makeDefault(in: &changes, node, replacing: snapshotter) }
        if settings.hasClass { try Self.addClass(to: &changes, node, like: model) }
        self.changes = changes
        config = base.merging(changes)
    }

    /// As it starts, containerd kills the pod of each shim that does not answer in time, and the installer restarts it on
    /// nodes of any load. A shim that never answers delays the start by this long, and systemd allows 90 s in all.
    private static func outlastSlowShims(in changes: inout TOML, _ node: ContainerdConfig) {
        let path = ["timeouts", "io.containerd.timeout.shim.load"]
        // A dump does not tell containerd's default from the same value in a file.
        if node.value(path) == "5s" { changes[path] = .string("20s") }
    }

    private static func addPlugin(
        to changes: inout TOML, _ node: ContainerdConfig, _ settings: ContainerdSettings, replacing snapshotter: String
    ) {
        var plugin = TOML.table(["type": .string("snapshot"), "address": .string(settings.socket)])
        // containerd 1.7 cannot map owners on mounts, and would fail to start pods in user namespaces.
        if node.isModern { plugin[["capabilities"]] = .array([.string("remap-ids")]) }
        plugin[["exports", "root"]] = .string(settings.stateDirectory)
        // Only the transfer service runs image verifiers, so it stays wherever the node uses it.
        if node.usesTransferService {
            plugin[["exports", "enable_remote_snapshot_annotations"]] = .string("true")
            let path = ["plugins", "io.containerd.transfer.v1.local", "unpack_config"]
            let entry = ["platform": TOML.string("linux/" + architecture), "snapshotter": .string(snapshotter)]
            let ours = entry.merging(["snapshotter": .string("chunkd"), "differ": .string("walking")]) { $1 }
            // Any entry replaces the default list.
            var listed = node.tree[path]?.items ?? []
            if listed.isEmpty { listed = [.table(entry)] + (node.version >= 4 ? [erofsEntry] : []) }
            changes[path] = .array(listed + [.table(ours)])
        } else {
            changes[node.images + ["disable_snapshot_annotations"]] = .literal("false")
        }
        changes[["proxy_plugins", "chunkd"]] = plugin
    }

    private static func makeDefault(
        in changes: inout TOML, _ node: ContainerdConfig, replacing snapshotter: String
    ) throws(InstallError) {
        guard snapshotter == "overlayfs" else {
            throw InstallError("the default snapshotter is \(snapshotter), and chunkd replaces only overlayfs")
        }
        changes[node.images + ["snapshotter"]] = .string("chunkd")
        // The kubelet pulls for the default snapshotter. Another one would find no layers to unpack.
        for table in [node.runtimes, node.imagePlugin + ["runtime_platforms"]] {
            for name in (node.tree[table]?.entries ?? [:]).keys.sorted() {
                let path = table + [name, "snapshotter"]
                guard let own = node.value(path), !own.isEmpty else { continue }
                guard own == "overlayfs" else {
                    throw InstallError(
                        "the runtime \(name) uses the snapshotter \(own), which needs the layers that chunkd does not "
                            + "download")
                }
                changes[path] = .string("chunkd")
            }
        }
    }

    private static func addClass(
        to changes: inout TOML, _ node: ContainerdConfig, like model: TOML
    ) throws(InstallError) {
        guard node.tree[node.runtimes + ["chunkd"]] == nil else {
            throw InstallError("containerd already has a runtime named chunkd in its own configuration")
        }
        let snapshotter = TOML.table(["snapshotter": .string("chunkd")])
        changes[node.runtimes + ["chunkd"]] = model.merging(snapshotter)
        if node.isModern { changes[node.imagePlugin + ["runtime_platforms", "chunkd"]] = snapshotter }
    }
}
