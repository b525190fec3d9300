import ChunkCore
import Integrity
import RegistryClient

/// Makes the keys with which containerd has the mirror use the node's headers and client certificates:
/// docs/internals/formats/containerd.md, "The hosts key".
struct HostsKeys {
    static let seedBytes: Int = 32
    static let ofThisProcess = HostsKeys(seed: (0..<seedBytes).map { _ in UInt8.random(in: 0...255) })

    let seed: [UInt8]

    /// The mirror's table for a directory with these hosts. It has a key only if they need one. The key changes with
    /// their settings, so that it is revoked with a password.
    func mirror(_ mirror: RegistryHosts.Host, before hosts: RegistryHosts, in directory: String) -> RegistryHosts.Host {
        guard (hosts.mirrors + [hosts.server]).contains(where: \.hasSecrets) else { return mirror }
        let subject: String = SHA256.hash(Array("\(directory)\0\(hosts.toml)".utf8)).hex
        var keyed: RegistryHosts.Host = mirror
        keyed.headers[RegistryHosts.Host.keyHeader] = [SHA256.hash(seed + subject.utf8).hex]
        return keyed
    }
}
