/// The first digits of a digest, as people copy them from a table: `0c5f1e2d3a4b`, with or without `sha256:`. A whole
/// digest is accepted too. An image reference is never accepted, since it names its registry.
package struct DigestPrefix: Equatable, Sendable, CustomStringConvertible {
    /// Minimum number of digits. Fewer digits would match too many digests.
    package static let leastDigits = 4

    private let hex: String

    /// Parses 4 to 64 lower-case hexadecimal digits, with or without `sha256:` before them; nil for anything else.
    package init?(_ text: some StringProtocol) {
        let digits = text.hasPrefix("sha256:") ? text.dropFirst(7)[...] : text[...]
        let isHex = digits.utf8.allSatisfy { (0x30...0x39).contains($0) || (0x61...0x66).contains($0) }
        guard isHex, (Self.leastDigits...64).contains(digits.utf8.count) else { return nil }
        hex = String(digits)
    }

    package func matches(_ digest: Digest) -> Bool { digest.hex.hasPrefix(hex) }

    package var description: String { hex }
}
