import ChunkCore
import Glibc
import LinuxSystem

/// The system's CA certificates and additional ones, as one PEM bundle in memory. It is compared by identity, because a
/// bundle has hundreds of KiB.
///
/// libcurl parses it for every connection, which takes 50 ms. The additional CAs are therefore tried alone first.
package final class ExtendedAuthorities: Hashable, Sendable {
    /// Limit of the system's bundle in bytes.
    private static let maxSystemBytes: Int = 4 << 20

    let pem: [UInt8]
    let additionalPEM: [UInt8]

    /// The system's bundle, from which each value is made.
    package static var systemFile: String { SystemAuthorities.file ?? SystemAuthorities.defaultFile }

    /// Reads the system's bundle, so it blocks. `additional` are the contents of PEM files.
    package init(_ additional: [[UInt8]]) {
        let system: [UInt8]? = try? File(path: Self.systemFile, flags: O_RDONLY).contents(limit: Self.maxSystemBytes)
        additionalPEM = additional.flatMap { PEMFile($0).bytes + [UInt8(ascii: "\n")] }
        pem = PEMFile(system ?? []).bytes + additionalPEM
    }

    package static func == (left: ExtendedAuthorities, right: ExtendedAuthorities) -> Bool { left === right }
    package func hash(into hasher: inout Hasher) { hasher.combine(ObjectIdentifier(self)) }
}
