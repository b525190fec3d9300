import ChunkCore
import Integrity
import NodePlan
import RegistryClient

extension HostsEntry {
    static func text(_ hosts: RegistryHosts, scope: Scope) -> [UInt8] { marking(hosts.toml, scope: scope) }

    /// The file with `mirror` as its first host. Throws unless that is the only change to its meaning.
    static func adding(_ mirror: RegistryHosts.Host, to bytes: [UInt8]) throws -> [UInt8] {
        // The agent does not know these tables of k3s and RKE2.
        guard bytes.firstRange(of: "rewrite]".utf8) == nil else {
            throw RegistryError(.configuration, "rewrite rules are not supported")
        }
        var expected = try RegistryHosts(toml: bytes)
        if expected.mirrors.contains(where: { $0.address == mirror.address }) { return bytes }
        expected.mirrors.insert(mirror, at: 0)
        var own = RegistryHosts()
        own.mirrors = [mirror]
        let first: ArraySlice<UInt8>? = bytes.split(separator: UInt8(ascii: "\n")).first { line in
            line.drop { $0 <= UInt8(ascii: " ") }.starts(with: "[host.".utf8)
        }
        var result: [UInt8] = bytes
        result.insert(contentsOf: text(own, scope: .lines), at: first?.startIndex ?? bytes.count)
        guard try RegistryHosts(toml: result) == expected else {
            throw RegistryError(.configuration, "its first host was not found")
        }
        return result
    }

    /// The file without the lines; nil if it has none.
    static func removing(from bytes: [UInt8]) -> (rest: [UInt8], scope: Scope)? {
        removing(from: bytes) { SHA256.hash($0).hex }
    }
}
