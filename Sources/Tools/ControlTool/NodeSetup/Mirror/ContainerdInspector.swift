import Glibc
import LinuxSystem
import NodePlan
import TOMLReading

/// Finds out from the node's `/etc` whether containerd reads the directory in which the relay names the mirror. Blocks
/// on the disk.
struct ContainerdInspector {
    /// Limit of the main file and its imports. Each has at most `ContainerdConfig.maxBytes`.
    static let maxFiles: Int = 64
    private static let embeddedDirectory: String = "agent/etc/containerd/certs.d"

    private let node: NodeRoot
    private let hostsDirectory: String
    /// By path. The parser never frees a document, so a text is parsed only once.
    private var parsed: [String: (text: String, tree: Result<TOML, InstallError>)] = [:]

    /// - Parameter root: the node's root, in which only some top-level directories are mounted.
    init(root: String, hostsDirectory: String) {
        node = NodeRoot(root)
        self.hostsDirectory = hostsDirectory
    }

    /// Nil if nothing is known to be missing. Throws if the configuration cannot be read completely.
    /// - Parameter runtime: the Node's `containerRuntimeVersion`, such as `containerd://2.1.4-k3s1`.
    mutating func missingStep(runtime: String) throws -> MissingStep? {
        guard let release: ContainerdRelease = Self.release(of: runtime) else { return nil }
        // Only root may read the configuration of k3s and RKE2.
        if release.text.contains("-k3s") {
            if hostsDirectory.hasSuffix("/" + Self.embeddedDirectory) { return nil }
            return otherDirectory("\(Self.embeddedDirectory) in the data directory of k3s or RKE2")
        }
        let loaded: [(path: String, tree: TOML)] = try load(release)
        // Other distributions keep the file, and the directory, elsewhere.
        if loaded.isEmpty, hostsDirectory.parentDirectory != ContainerdFiles.mainPath.parentDirectory { return nil }
        let files = ContainerdFiles(loaded, release: release)
        guard files.hasCRI else { return nil }
        let lookup: HostsLookup = files.hostsLookup
        guard let first = lookup.directories.first else {
            return lookup.missingStep(toRead: hostsDirectory, at: files.registryPlace)
        }
        let ours: String = try node.resolve(hostsDirectory)
        return try lookup.directories.contains { try node.resolve($0) == ours }
            ? nil : otherDirectory(first, evidence: ", according to \(ContainerdFiles.mainPath)")
    }

    /// Nil if containerd's configuration is not in `/etc/containerd`. Throws if it cannot be read completely.
    mutating func destinationSwitches(runtime: String) throws -> DestinationSwitches? {
        guard let release: ContainerdRelease = Self.release(of: runtime), !release.text.contains("-k3s"),
            hostsDirectory.parentDirectory == ContainerdFiles.mainPath.parentDirectory
        else { return nil }
        return DestinationSwitches(files: try load(release).map(\.tree), release: release)
    }

    private static func release(of runtime: String) -> ContainerdRelease? {
        let scheme: String = "containerd://"
        return runtime.hasPrefix(scheme) ? ContainerdRelease(String(runtime.dropFirst(scheme.count))) : nil
    }

    private func otherDirectory(_ path: String, evidence: String = "") -> MissingStep {
        MissingStep(
            problem: "containerd does not read \(hostsDirectory)\(evidence)",
            remedy: "set the chart's mirror.hostsDir to \(path)")
    }

    /// Breadth first, as containerd's `LoadConfig`.
    private mutating func load(_ release: ContainerdRelease) throws -> [(path: String, tree: TOML)] {
        var files: [(path: String, tree: TOML)] = []
        let main: TOML? = try tree(of: ContainerdFiles.mainPath)
        var pending: [String] = main == nil ? [] : [ContainerdFiles.mainPath]
        if release.hasDefaultImport, main?[["imports"]] == nil {
            pending += try matches(of: ContainerdFiles.defaultImport)
            guard pending.count <= Self.maxFiles else {
                throw SystemError(E2BIG, "import", ContainerdFiles.defaultImport)
            }
        }
        while !pending.isEmpty {
            let path: String = pending.removeFirst()
            if files.contains(where: { $0.path == path }) { continue }
            guard let tree = try tree(of: path) else { throw SystemError(ENOENT, "import", path) }
            files.append((path, tree))
            for pattern in tree[["imports"]]?.items.compactMap(\.scalar) ?? [] {
                pending += try matches(of: pattern.hasPrefix("/") ? pattern : path.parentDirectory + "/" + pattern)
                guard files.count + pending.count <= Self.maxFiles else { throw SystemError(E2BIG, "import", path) }
            }
        }
        parsed = parsed.filter { entry in files.contains { $0.path == entry.key } }
        return files
    }

    private mutating func tree(of path: String) throws -> TOML? {
        try node.requireMounted(path)
        guard let bytes = try node.contents(path, limit: ContainerdConfig.maxBytes) else { return nil }
        let text = String(decoding: bytes, as: UTF8.self)
        if parsed[path]?.text != text {
            parsed[path] = (text, Result { () throws(InstallError) -> TOML in try TOML(parsing: text) })
        }
        return try parsed[path]?.tree.get()
    }

    private func matches(of pattern: String) throws -> [String] {
        guard pattern.contains("*") else { return [pattern] }
        let directory: String = pattern.parentDirectory
        guard !directory.contains("*") else { throw SystemError(ENOTSUP, "import", pattern) }
        try node.requireMounted(directory)
        let names: [String] = try node.names(directory) ?? []
        return names.filter { fnmatch(pattern.lastComponent, $0, 0) == 0 }.map { "\(directory)/\($0)" }
    }
}
