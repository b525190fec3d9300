/// containerd's configuration files, for a reader that cannot run `containerd config dump`. It applies containerd's
/// defaults, migration and merging to the settings that decide where pulls look for `hosts.toml`, and to no others.
package struct ContainerdFiles: Sendable {
    package static let mainPath: String = "/etc/containerd/config.toml"
    package static let defaultImport: String = "/etc/containerd/conf.d/*.toml"

    private static let shortName: String = "cri"
    private static let oldName: String = "io.containerd.grpc.v1.cri"
    private static let newName: String = "io.containerd.cri.v1.images"

    private let files: [(path: String, tree: TOML)]
    private let release: ContainerdRelease

    /// - Parameter files: in the order in which containerd loads them; empty if it has none.
    package init(_ files: [(path: String, tree: TOML)], release: ContainerdRelease) {
        (self.files, self.release) = (files, release)
    }

    private var isModern: Bool { release.number >= 200 }

    /// False for the file of Docker's package, for example. The kubelet then uses another containerd.
    package var hasCRI: Bool {
        let disabled: [String] = files.flatMap { $0.tree[["disabled_plugins"]]?.items.compactMap(\.scalar) ?? [] }
        return !disabled.contains(Self.shortName) && !disabled.contains(Self.oldName)
    }

    package var hostsLookup: HostsLookup {
        var tree = TOML.table(["version": .literal(isModern ? "3" : "2")])
        if isModern {
            let defaults: [String: String] = release.number >= 201 ? ContainerdConfig.transferSettings : [:]
            tree[["plugins", Self.newName]] = files.reduce(TOML.table(defaults.mapValues(TOML.literal))) {
                $0.merging(Self.imageSettings(of: $1.tree))
            }
        } else {
            // In containerd 1.7, an imported section replaces the whole of an earlier one.
            tree[["plugins", Self.oldName]] = files.compactMap { Self.oldSection(of: $0.tree) }.last
        }
        return HostsLookup(ContainerdConfig(tree), release: release)
    }

    /// The table and the file in which `config_path` takes effect.
    package var registryPlace: String {
        let deciding = files.last {
            (isModern ? Self.imageSettings(of: $0.tree)[["registry"]] : Self.oldSection(of: $0.tree)) != nil
        }
        guard let file = deciding ?? files.first else {
            return "[plugins.\"\(Self.oldName)\".registry] of a new \(Self.mainPath) with version = 2"
        }
        let version: Int = ContainerdConfig(file.tree).version
        let oldNames: [String] = version >= 3 ? [] : version == 2 ? [Self.oldName] : [Self.shortName, Self.oldName]
        let names: [String] = oldNames + (isModern || oldNames.isEmpty ? [Self.newName] : [])
        let name: String = names.first { file.tree[["plugins", $0, "registry"]] != nil } ?? names[0]
        return "[plugins.\"\(name)\".registry] of \(file.path)"
    }

    private static func oldSection(of file: TOML) -> TOML? {
        let version: Int = ContainerdConfig(file).version
        guard version < 3 else { return nil }
        return file[["plugins", oldName]] ?? (version < 2 ? file[["plugins", shortName]] : nil)
    }

    /// containerd 2's `migrateConfig`, in which a value of the old section replaces that of the new one.
    private static func imageSettings(of file: TOML) -> TOML {
        var settings: TOML = file[["plugins", newName]] ?? .table([:])
        guard let old = oldSection(of: file) else { return settings }
        var paths: [[String]] = [["registry"], ["max_concurrent_downloads"], ["image_pull_with_sync_fs"]]
        // containerd drops these from a file without runtimes.
        if old[["containerd", "runtimes"]] != nil {
            paths += [["containerd", "disable_snapshot_annotations"], ["containerd", "discard_unpacked_layers"]]
        }
        for path in paths {
            if let value = old[path] { settings[Array(path.suffix(1))] = value }
        }
        return settings
    }
}
