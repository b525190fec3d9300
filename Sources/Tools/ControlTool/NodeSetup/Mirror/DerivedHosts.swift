import ChunkCore
import Integrity
import NodePlan
import RegistryClient
import Settings

/// The two directories that `chunkctl mirror derive` generates from a node's `certs.d` directories:
/// docs/internals/formats/node.md, "Derived directories". It only reads, and blocks on the disk.
///
/// containerd 1.7 ignores a file without a `[host]` table. The derived file has one, so its other settings take effect.
struct DerivedHosts {
    /// Limit of registry directories, and of the entries of each.
    static let maxEntries: Int = 1024

    /// The file in the agent's `_default` that keeps the hosts keys the same from one run to the next.
    static let seedFile: String = "seed"

    /// The node's hosts, with the mirror in front of them.
    private(set) var forContainerd: GeneratedDirectory.Content = [:]
    /// The node's hosts, with copies of their certificates and keys.
    private(set) var forAgent: GeneratedDirectory.Content = [:]
    /// The directories that containerd gets unchanged, and so without the mirror.
    private(set) var unparsed: Set<String> = []
    private(set) var warnings: [String] = []

    private let root: NodeRoot
    private let mirror: AgentSettings.ListenAddress
    private let keys: HostsKeys?
    private var hasKey: Bool = false

    /// `sources` are directories of the node, in the order of containerd's `config_path`.
    /// - Parameter keys: nil if containerd reads the sources themselves. The agent then gets the keys that they have.
    init(root: NodeRoot, sources: [String], mirror: AgentSettings.ListenAddress, keys: HostsKeys? = nil) throws {
        self.keys = keys
        self.root = root
        self.mirror = mirror
        var registries: Set<String> = []
        // containerd uses the first source that has a match, and `_default` matches every registry.
        for source in sources where forContainerd[RegistryHosts.defaultDirectory] == nil {
            // `HOST_PORT_` takes precedence over `HOST:PORT`, and sorts after it.
            for name in try names(source)?.reversed() ?? [] {
                let isDefault: Bool = name == RegistryHosts.defaultDirectory
                guard let registry = isDefault ? name : RegistryHosts.registry(ofDirectory: name),
                    let entries = try names(source + "/" + name), registries.insert(registry).inserted
                else { continue }
                try add(name, from: source + "/" + name, entries: entries)
            }
        }
        if forContainerd[RegistryHosts.defaultDirectory] == nil { add(RegistryHosts.defaultDirectory, RegistryHosts()) }
        if let keys, hasKey { forAgent[RegistryHosts.defaultDirectory]?[Self.seedFile] = .file(keys.seed) }
    }

    private func names(_ directory: String) throws -> [String]? {
        guard let names = try root.names(directory) else { return nil }
        guard names.count <= Self.maxEntries else {
            throw RegistryError(.configuration, "\(directory) has more than \(Self.maxEntries) entries")
        }
        return names
    }

    private mutating func add(_ name: String, from directory: String, entries: [String]) throws {
        let file: String = directory + "/" + RegistryHosts.fileName
        let certificates: RegistryHosts = RegistryHosts(
            certificateFiles: try entries.filter { try root.names(directory + "/" + $0) == nil }
        ).withAbsolutePaths(in: directory)
        do {
            guard let bytes = try root.contents(file, limit: RegistryHosts.maxBytes), !bytes.isEmpty else {
                return add(name, certificates)
            }
            // k3s and RKE2 have a containerd that knows these tables. A derived file would lack them.
            guard bytes.firstRange(of: "[rewrite]".utf8) == nil, bytes.firstRange(of: ".rewrite]".utf8) == nil else {
                throw RegistryError(.configuration, "rewrite rules are not supported")
            }
            var hosts: RegistryHosts = try RegistryHosts(toml: bytes).withAbsolutePaths(in: directory)
            // The only mirror in such a file is chunkd, possibly at an earlier address.
            if HostsEntry.scope(ofChecksummed: bytes, sha256: { SHA256.hash($0).hex }) != nil { hosts.mirrors = [] }
            add(name, hosts)
        } catch {
            warnings.append("\(file) is passed on unchanged, and its pulls do not use the mirror: \(error)")
            unparsed.insert(name)
            forContainerd[name] = Dictionary(entries.map { ($0, .link(target: directory + "/" + $0)) }) { $1 }
            // containerd also uses the certificate files when it cannot parse hosts.toml.
            forAgent[name] = selfContained(certificates)
        }
    }

    private mutating func add(_ name: String, _ hosts: RegistryHosts) {
        var hosts: RegistryHosts = hosts
        let port: Int = mirror.port
        let written: RegistryHosts.Host? = hosts.mirrors.first { $0.isLoopback(port: port) }
        hosts.mirrors.removeAll { $0.isLoopback(port: port) }
        // A pull by tag of an image that containerd has makes no other request.
        let plain = RegistryHosts.Host(address: "http://\(mirror)", capabilities: ["pull", "resolve"])
        let own: RegistryHosts.Host = keys?.mirror(plain, before: hosts, in: name) ?? written ?? plain
        hosts.mirrors.insert(own, at: 0)
        forContainerd[name] = [RegistryHosts.fileName: Self.file(hosts)]
        // The agent needs the mirror's table only for its key.
        if own.key == nil { hosts.mirrors.removeFirst() } else { hasKey = true }
        forAgent[name] = selfContained(hosts)
    }

    /// The hosts with copies of their files. A copy is named by its content, so that a renewed certificate and its key
    /// take effect together, when hosts.toml is replaced.
    private mutating func selfContained(_ hosts: RegistryHosts) -> [String: GeneratedDirectory.Entry] {
        var entries: [String: GeneratedDirectory.Entry] = [:]
        var unreadable: [String] = []
        let copy: RegistryHosts = hosts.mappingFiles { [root] path in
            guard let bytes = try? root.contents(path, limit: RegistryHosts.maxCertificateBytes), !bytes.isEmpty else {
                unreadable.append(path)
                return nil
            }
            let name: String = SHA256.hash(bytes).hex.prefix(32) + ".pem"
            entries[name] = .file(bytes)
            return name
        }
        warnings += unreadable.map { "\($0) is missing, unreadable or larger than 1 MiB: chunkd does not use it" }
        entries[RegistryHosts.fileName] = Self.file(copy)
        return entries
    }

    private static func file(_ hosts: RegistryHosts) -> GeneratedDirectory.Entry {
        .file(Array((GeneratedDirectory.header + hosts.toml).utf8))
    }
}
