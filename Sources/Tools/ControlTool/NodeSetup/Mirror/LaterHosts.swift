import LinuxSystem
import RegistryClient

/// What the rest of containerd's `config_path` says. containerd takes the first root that has `HOST_PORT_`, `HOST:PORT`
/// or `_default`, and merges nothing, so a new directory must repeat what it hides. Blocks on the disk.
struct LaterHosts {
    /// The directory that applies, by registry or `_default`.
    private(set) var directories: [String: String] = [:]

    init(_ roots: [String]) throws {
        for root in roots where directories[RegistryHosts.defaultDirectory] == nil {
            // `HOST_PORT_` sorts after `HOST:PORT`.
            for name in try NodeHosts.directories(in: root).reversed() {
                let registry: String = RegistryHosts.registry(ofDirectory: name) ?? name
                if directories[registry] == nil { directories[registry] = "\(root)/\(name)" }
            }
        }
    }

    /// Throws if a copy might differ from the original.
    func hosts(for registry: String) throws -> RegistryHosts {
        guard let directory = directories[registry] ?? directories[RegistryHosts.defaultDirectory] else {
            return RegistryHosts()
        }
        let root = NodeRoot("/")
        let bytes: [UInt8]? = try root.contents("\(directory)/\(RegistryHosts.fileName)", limit: RegistryHosts.maxBytes)
        // A link may lead out of the mounted directories.
        guard let names = try root.names(directory), names.contains(RegistryHosts.fileName) == (bytes != nil),
            bytes?.firstRange(of: "rewrite]".utf8) == nil
        else { throw RegistryError(.configuration, "\(directory) has links or rewrite rules") }
        guard let bytes, !bytes.isEmpty else {
            return try NodeHosts.certificates(in: directory).withAbsolutePaths(in: directory)
        }
        return try RegistryHosts(toml: bytes).withAbsolutePaths(in: directory)
    }
}
