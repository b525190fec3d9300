/// The output of `containerd config dump`: all tables in force, from files, drop-ins and defaults. Only the syntax that
/// the checks need is read: one `key = value` per line.
package struct ContainerdConfiguration {
    private var tables: [[String]: [String: String]] = [:]
    /// containerd's major and minor version; empty if unknown.
    private let release: [Int]

    /// `version` is the output of `containerd --version`.
    package init(dump: String, version: String = "") {
        let number: Substring = version.split(separator: " ").dropFirst(2).first ?? ""
        release = number.split { !$0.isNumber }.prefix(2).compactMap { Int($0) }
        var table: [String] = []
        for line in dump.split(separator: "\n") {
            let line = line.drop { $0 == " " || $0 == "\t" }
            if line.hasPrefix("["), let end = line.lastIndex(of: "]") {
                table = Self.names(line[line.index(after: line.startIndex)..<end])
                tables[table, default: [:]] = tables[table] ?? [:]
            } else if let equals = line.firstIndex(of: "=") {
                let key = line[..<equals].filter { $0 != " " }
                tables[table, default: [:]][key] = Self.bare(line[line.index(after: equals)...])
            }
        }
    }

    /// Splits a table's name: `plugins."a.b".c` has three parts. Quotes may be single or double.
    private static func names(_ header: Substring) -> [String] {
        var out = [""]
        var quote: Character?
        for character in header {
            if character == quote {
                quote = nil
            } else if quote == nil, character == "\"" || character == "'" {
                quote = character
            } else if quote == nil, character == "." {
                out.append("")
            } else {
                out[out.count - 1].append(character)
            }
        }
        return out
    }

    private static func bare(_ value: Substring) -> String {
        var value = value.drop { $0 == " " }
        while value.last == " " { value.removeLast() }
        if let quote = value.first, quote == "\"" || quote == "'", value.count > 1, value.last == quote {
            value = value.dropFirst().dropLast()
        }
        return String(value)
    }

    func value(_ table: [String], _ key: String) -> String? { tables[table]?[key] }
    func has(_ table: [String]) -> Bool { tables[table] != nil }

    // MARK: - Settings that the checks use

    /// Tables of the CRI's images and runtimes. Up to version 2 both are in one table, from version 3 on in two.
    private static let images = [
        ["plugins", "io.containerd.cri.v1.images"], ["plugins", "io.containerd.grpc.v1.cri", "containerd"],
    ]
    private static let runtimes = [
        ["plugins", "io.containerd.cri.v1.runtime", "containerd", "runtimes"],
        ["plugins", "io.containerd.grpc.v1.cri", "containerd", "runtimes"],
    ]
    private static let plugin = ["proxy_plugins", "chunkd"]

    private func ofImages(_ key: String) -> String? { Self.images.lazy.compactMap { value($0, key) }.first }

    /// The plugin that has the `registry` table.
    var imagesPlugin: String { Self.images[has(Self.images[0]) ? 0 : 1][1] }
    var hasCRI: Bool { has(["plugins", imagesPlugin]) }
    /// The directories in which the CRI looks for `hosts.toml` files, in order. From 2.2 on there is a default, unless
    /// the deprecated `mirrors` are in use.
    var hostsDirectories: [String] {
        let registry: [String] = ["plugins", imagesPlugin, "registry"]
        let paths: [String] = (value(registry, "config_path") ?? "").split(separator: ":").map(String.init)
        let hasMirrors: Bool = tables.keys.contains { Array($0.dropLast()) == registry + ["mirrors"] }
        guard paths.isEmpty, !hasMirrors, !release.lexicographicallyPrecedes([2, 2]) else { return paths }
        return ["/etc/containerd/certs.d", "/etc/docker/certs.d"]
    }

    package var knowsChunkd: Bool { has(Self.plugin) }
    package var address: String? { value(Self.plugin, "address") }
    package var hasRoot: Bool { value(Self.plugin + ["exports"], "root")?.isEmpty == false }
    package var rebases: Bool { value(Self.plugin, "capabilities")?.contains("rebase") == true }
    /// Whether containerd is told to map owners for user namespaces but cannot do it, as version 1.7. containerd 2.x
    /// prints configuration version 3 or later.
    package var mapsOwnersInVain: Bool {
        value(Self.plugin, "capabilities")?.contains("remap-ids") == true && value([], "version") == "2"
    }
    /// Whether all containers of the node use chunkd's snapshots by default.
    package var isDefault: Bool { ofImages("snapshotter") == "chunkd" }
    /// Runtime classes whose containers use chunkd's snapshots.
    package var handlers: [String] {
        tables.keys.filter { table in
            Self.runtimes.contains { $0 == Array(table.dropLast()) } && tables[table]?["snapshotter"] == "chunkd"
        }.compactMap(\.last).sorted()
    }
    /// Runtime classes whose containers use chunkd's snapshots, although containerd 2.x pulls their images for another
    /// snapshotter.
    package var handlersWithoutImages: [String] {
        handlers.filter { handler in
            has(Self.runtimes[0] + [handler])
                && value(Self.images[0] + ["runtime_platforms", handler], "snapshotter") != "chunkd"
        }
    }
    /// Whether containerd tells snapshotters the image and layer of a snapshot.
    package var annotates: Bool {
        ofImages("disable_snapshot_annotations") == "false"
            || value(Self.plugin + ["exports"], "enable_remote_snapshot_annotations") == "true"
    }
}
