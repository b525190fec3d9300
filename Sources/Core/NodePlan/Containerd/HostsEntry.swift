/// The marks around the mirror's lines in one of the node's own `hosts.toml` files: docs/internals/formats/node.md,
/// "hosts.toml". chunkctl writes the lines. The installer must remove them on a node that has no chunkctl.
package enum HostsEntry {
    /// What was created for the lines, and is removed with them.
    package enum Scope: String, CaseIterable, Sendable {
        case lines, file, directory

        fileprivate var mark: String { "\n# BEGIN chunkd (\(rawValue))" }
    }

    private static let end: String = "# END chunkd\n"

    package static func marking(_ lines: String, scope: Scope) -> [UInt8] {
        Array((scope.mark + ": chunkd removes these lines with its mirror\n" + lines + end).utf8)
    }

    /// The file without the lines; nil if it has none.
    /// - Parameter sha256: the digest of some bytes, in hexadecimal.
    package static func removing(
        from bytes: [UInt8], sha256: ([UInt8]) throws -> String
    ) rethrows -> (rest: [UInt8], scope: Scope)? {
        for scope in Scope.allCases {
            guard let first = bytes.firstRange(of: scope.mark.utf8),
                let last = bytes[first.upperBound...].firstRange(of: end.utf8)
            else { continue }
            return (Array(bytes[..<first.lowerBound] + bytes[last.upperBound...]), scope)
        }
        return try scope(ofChecksummed: bytes, sha256: sha256).map { ([], $0) }
    }

    /// Up to 0.5.0, `chunkctl mirror install` wrote whole files that begin with a checksum. Nil unless this is one, and
    /// unchanged.
    package static func scope(ofChecksummed bytes: [UInt8], sha256: ([UInt8]) throws -> String) rethrows -> Scope? {
        let mark = "# chunkctl mirror 1, directories made: "
        guard bytes.starts(with: mark.utf8), let end = bytes.firstIndex(of: UInt8(ascii: "\n")) else { return nil }
        let sum = try sha256(Array(bytes[(end + 1)...]))
        let made = (0...2).first {
            bytes[..<end].elementsEqual("\(mark)\($0), checksum of what follows: sha256:\(sum)".utf8)
        }
        return made.map { $0 == 0 ? .file : .directory }
    }
}
