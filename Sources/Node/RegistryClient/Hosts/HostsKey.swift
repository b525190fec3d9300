import Integrity

// containerd sends the mirror the headers of the mirror's own table in `hosts.toml`. A random one among them shows that
// the caller can read that file: docs/internals/formats/containerd.md, "The hosts key".
extension RegistryHosts.Host {
    package static let keyHeader: String = "X-Chunkd-Key"
    /// Any local process can try keys, so a shorter one is ignored.
    package static let minKeyBytes: Int = 32

    /// The hosts key, if this is the mirror's table.
    package var key: String? {
        let values: [String] = headers.filter { $0.key.lowercased() == Self.keyHeader.lowercased() }.flatMap(\.value)
        return values.count == 1 && values[0].utf8.count >= Self.minKeyBytes ? values[0] : nil
    }

    /// Whether containerd authenticates to it with something from the node. Any header may be a password.
    package var hasSecrets: Bool { !headers.isEmpty || !clients.isEmpty }
}

extension RegistryClient {
    /// Whether `hostsDir` has this key for the registry.
    package func isHostsKey(_ key: String, of registry: String) -> Bool {
        let configuration: RegistryConfiguration = configuration
        guard let port = configuration.mirrorPort,
            let mirror = configuration.routes?.hosts(of: registry).first(where: { $0.settings.isLoopback(port: port) }),
            let expected = mirror.settings.key
        else { return false }
        // The time that it takes to compare the hashes says nothing about the key.
        return SHA256.hash(Array(key.utf8)) == SHA256.hash(Array(expected.utf8))
    }
}
