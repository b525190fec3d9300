import NodePlan
import Synchronization
import TOMLReading

/// The output of `containerd config dump`, as the checks see it. What is not TOML counts as empty.
package struct ContainerdConfiguration {
    private let tree: TOML
    private let release: ContainerdRelease?
    /// Where the settings come from, for people: usually the path of a file.
    var origin: String = ContainerdFiles.mainPath

    /// TOMLKit never frees a document, and `chunkctl serve-node` reads the same one for every check.
    private static let last = Mutex((dump: "", tree: TOML.table([:])))

    /// `version` is the output of `containerd --version`.
    package init(dump: String, version: String = "") {
        release = ContainerdRelease(version)
        tree = Self.last.withLock { last in
            if last.dump != dump { last = (dump, (try? TOML(parsing: dump)) ?? .table([:])) }
            return last.tree
        }
    }

    func value(_ table: [String], _ key: String) -> String? { tree[table + [key]]?.scalar }
    func has(_ table: [String]) -> Bool { tree[table] != nil }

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
    var hostsLookup: HostsLookup { HostsLookup(ContainerdConfig(tree), release: release) }

    package var knowsChunkd: Bool { has(Self.plugin) }
    package var address: String? { value(Self.plugin, "address") }
    package var hasRoot: Bool { value(Self.plugin + ["exports"], "root")?.isEmpty == false }
    private var capabilities: [TOML] { tree[Self.plugin + ["capabilities"]]?.items ?? [] }
    package var rebases: Bool { capabilities.contains(.string("rebase")) }
    /// Whether containerd is told to map owners for user namespaces but cannot do it, as version 1.7. containerd 2.x
    /// prints configuration version 3 or later.
    package var mapsOwnersInVain: Bool {
        capabilities.contains(.string("remap-ids")) && value([], "version") == "2"
    }
    /// Whether all containers of the node use chunkd's snapshots by default.
    package var isDefault: Bool { ofImages("snapshotter") == "chunkd" }
    /// Whether any containers do: a runtime handler can have a snapshotter of its own.
    package var usesChunkd: Bool {
        let handlers: [TOML] = Self.runtimes.flatMap { (tree[$0]?.entries ?? [:]).values }
        return isDefault || handlers.contains { $0[["snapshotter"]] == .string("chunkd") }
    }
    /// The directory of image verifiers, if the CRI is told to use local pulls, which run none.
    var skippedVerifiers: String? {
        ofImages("use_local_image_pull") == "true" ? ContainerdConfig(tree).verifierDirectory : nil
    }
    /// Whether containerd tells snapshotters the image and layer of a snapshot.
    package var annotates: Bool {
        ofImages("disable_snapshot_annotations") == "false"
            || value(Self.plugin + ["exports"], "enable_remote_snapshot_annotations") == "true"
    }
}
