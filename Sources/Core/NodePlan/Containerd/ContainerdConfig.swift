/// The output of `containerd config dump`: all tables in force, from files, drop-ins and defaults.
package struct ContainerdConfig: Equatable, Sendable {
    /// Limit of a dump, which has about 10 KiB.
    package static let maxBytes = 1 << 20
    package static let defaultAddress = "/run/containerd/containerd.sock"

    package let tree: TOML

    package init(_ tree: TOML) { self.tree = tree }

    /// containerd exits if the file that its command line names is missing, but its dump then has the defaults.
    package static func requireFile(of command: [String], exists: (String) -> Bool) throws(InstallError) {
        guard let path = command.flag("c", "config"), !exists(path) else { return }
        throw InstallError("containerd's configuration file \(path) does not exist")
    }

    /// Without the imports, which containerd 1.7 lists in random order.
    var stableText: String {
        var tree = tree
        tree[["imports"]] = nil
        return tree.document
    }

    package var fingerprint: String { stableText.fingerprint }

    package func value(_ path: [String]) -> String? { tree[path]?.scalar }

    private func setting(_ path: [String]) -> String? { value(path).flatMap { $0.isEmpty ? nil : $0 } }

    /// containerd 1.7 prints version 2, containerd 2.0 version 3, and containerd 2.3 version 4.
    var version: Int { value(["version"]).flatMap { Int($0) } ?? 0 }
    /// Up to version 2, the CRI's images and runtimes share a table.
    package var isModern: Bool { version >= 3 }
    package var imagePlugin: [String] {
        ["plugins", isModern ? "io.containerd.cri.v1.images" : "io.containerd.grpc.v1.cri"]
    }
    var runtimePlugin: [String] { isModern ? ["plugins", "io.containerd.cri.v1.runtime"] : imagePlugin }
    package var images: [String] { isModern ? imagePlugin : imagePlugin + ["containerd"] }
    package var registry: [String] { imagePlugin + ["registry"] }
    package var runtimes: [String] { runtimePlugin + ["containerd", "runtimes"] }

    package var snapshotter: String? { setting(images + ["snapshotter"]) }
    package var root: String? { setting(["root"]) }
    package var address: String? {
        setting(["grpc", "address"]) ?? setting(["plugins", "io.containerd.server.v1.grpc", "address"])
    }
    package var hostsPath: String? { setting(registry + ["config_path"]) }
    package var sandboxImage: String? {
        setting(imagePlugin + (isModern ? ["pinned_images", "sandbox"] : ["sandbox_image"]))
    }
    package var discardsLayers: Bool { value(images + ["discard_unpacked_layers"]) == "true" }
    package var usesSELinux: Bool { value(runtimePlugin + ["enable_selinux"]) != "false" }

    /// Whether it has the deprecated settings that containerd rejects together with `config_path`.
    package var hasInlineHosts: Bool { !inlineMirrors.isEmpty || !inlineTLS.isEmpty }
    var inlineMirrors: [String: TOML] { tree[registry + ["mirrors"]]?.entries ?? [:] }
    var inlineTLS: [String: TOML] { (tree[registry + ["configs"]]?.entries ?? [:]).compactMapValues { $0[["tls"]] } }

    /// The defaults from containerd 2.1 on. Any other value selects local pulls: `CheckLocalImagePullConfigs`.
    static let transferSettings: [String: String] = [
        "use_local_image_pull": "false", "disable_snapshot_annotations": "true", "discard_unpacked_layers": "false",
        "max_concurrent_downloads": "3", "image_pull_with_sync_fs": "false",
    ]

    /// Whether the CRI pulls through the transfer service.
    var usesTransferService: Bool {
        Self.transferSettings.allSatisfy { value(imagePlugin + [$0.key]) == $0.value }
            && ["mirrors", "configs", "auths"].allSatisfy { tree[registry + [$0]]?.entries.isEmpty ?? true }
    }

    static let transferPlugin: [String] = ["plugins", "io.containerd.transfer.v1.local"]

    /// Whether the transfer service downloads every layer of an image that is published in two compressions, whatever the
    /// snapshotter says. Later patches of containerd 2.2 do so, which is the first release with this setting.
    var transfersEveryCompression: Bool { tree[Self.transferPlugin + ["max_concurrent_unpacks"]] != nil }

    /// Where the transfer service looks for image verifiers, at each pull. Local pulls run none.
    package var verifierDirectory: String? {
        setting(["plugins", "io.containerd.image-verifier.v1.bindir", "bin_dir"])
    }

    /// The directories of `config_path`, in order. From 2.2 on there is a default. `HostsLookup` says whether pulls
    /// read them.
    package func hostsDirectories(release: ContainerdRelease?) -> [String] {
        if let hostsPath { return hostsPath.split(separator: ":").map(String.init) }
        let hasDefault = inlineMirrors.isEmpty && release?.number ?? 0 >= 202
        return hasDefault ? ["/etc/containerd/certs.d", "/etc/docker/certs.d"] : []
    }
}

/// A version of containerd.
package struct ContainerdRelease: Equatable, Sendable {
    package let text: String
    /// The major and minor version: 107, 201.
    package let number: Int
    private let patch: Int

    /// Whether it loads `ContainerdFiles.defaultImport` unless the main file has `imports`.
    package var hasDefaultImport: Bool { (number, patch) >= (204, 4) || number == 203 && patch >= 9 }

    /// From `v2.1.4-k3s1`, or the output of `containerd --version`.
    package init?(_ text: String) {
        let words = text.words
        guard let word = words.count > 2 ? words[2] : words.first else { return nil }
        let numbers = word.split { !$0.isNumber }.prefix(3).map { UInt16($0).map(Int.init) }
        guard numbers.count >= 2, let major = numbers[0], let minor = numbers[1] else { return nil }
        self.text = word
        number = major * 100 + minor
        patch = numbers.count == 3 ? numbers[2] ?? 0 : 0
    }
}
