import ChunkCore
import Integrity
import RegistryClient

/// A `hosts.toml` of containerd that sends pulls by digest to the mirror first: docs/internals/formats/mirror.md, "hosts.toml".
/// Pure.
///
/// Its first line has a checksum of the rest. So the file itself shows that it is ours and unchanged.
package struct HostsFile: Equatable, Sendable {
    /// The registry's name, as in references.
    package var registry: String
    /// `http(s)://HOST[:PORT]` of the registry itself; empty for one on this machine, for which containerd detects TLS
    /// by itself.
    package var server: String
    /// PEM file of the registry's authorities; empty for the system's authorities.
    package var caFile: String
    /// `http://ADDRESS:PORT` of the mirror.
    package var endpoint: String
    /// Number of directories that were made for this file. They are removed with it if they are empty.
    package var madeDirectories: Int
    /// Whether containerd asks the mirror for tags too.
    package var resolvesTags: Bool = false

    private static let mark = "# chunkctl mirror 1, directories made: "
    private static let sum = ", checksum of what follows: "
    /// Maximum number of bytes that are read.
    package static let maxBytes = 65_536

    /// The lines to add to a file that is not ours.
    package var lines: String {
        "[host.\(RegistryHosts.quoted(endpoint))]\n  capabilities = [\"pull\"\(resolvesTags ? ", \"resolve\"" : "")]\n"
    }

    package var text: String {
        var body = """
            # Made by `chunkctl mirror install`; `chunkctl mirror remove` removes it unless it was changed.
            # Pulls of \(registry) by digest\(resolvesTags ? " or tag" : "") go to chunkd first. All else comes from the registry.

            """
        if !server.isEmpty { body += "server = \(RegistryHosts.quoted(server))\n" }
        if !caFile.isEmpty { body += "ca = \(RegistryHosts.quoted(caFile))\n" }
        body += "\n" + lines
        return "\(Self.mark)\(madeDirectories)\(Self.sum)\(SHA256.hash(Array(body.utf8)))\n\(body)"
    }

    /// Whether a file has the same settings. Comments differ between releases and do not count.
    package func hasSameSettings(as bytes: [UInt8]) -> Bool {
        func settings(_ bytes: [UInt8]) -> [ArraySlice<UInt8>] {
            bytes.split(separator: UInt8(ascii: "\n")).filter { $0.first != UInt8(ascii: "#") }
        }
        // The first release named HTTPS for a registry on this machine too.
        var explicit: HostsFile = self
        if server.isEmpty { explicit.server = "https://" + registry }
        return [self, explicit].contains { settings(Array($0.text.utf8)) == settings(bytes) }
    }

    /// The number of directories that were made for a file of ours. Nil for a file that is not ours or was changed.
    package static func madeDirectories(of bytes: [UInt8]) -> Int? {
        let text = String(decoding: bytes, as: UTF8.self)
        guard bytes.count <= maxBytes, text.hasPrefix(mark), let end = text.firstIndex(of: "\n") else { return nil }
        let head = text[..<end].dropFirst(mark.count)
        guard let comma = head.firstIndex(of: ","), let made = Int(head[..<comma]), (0...2).contains(made),
            head[comma...].hasPrefix(sum), let digest = Digest(head[comma...].dropFirst(sum.count)),
            SHA256.hash(Array(text[text.index(after: end)...].utf8)) == digest
        else { return nil }
        return made
    }
}
