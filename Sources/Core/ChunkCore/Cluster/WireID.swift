/// The id of a blob, or the name of a chunk, as it goes over the wire between peers: 32 bytes.
///
/// In a public image, a blob's id is SHA-256("chunkd blob 1\0" + blob digest + index digest) and a chunk's name is its
/// digest. In an image that needed credentials, both are an HMAC-SHA256 under a key that only a reader of the
/// manifest's bytes can compute (`Integrity/WireKeys.swift`). So a `WireID` is not a `Digest`: it proves nothing about
/// bytes, and bytes are never checked against it.
///
/// Value type, safe to use from any thread. Ordered by bytes.
package struct WireID: Hashable, Sendable {
    /// The 32 bytes. Only their form is that of a digest.
    private let bytes: Digest

    /// Bytes in an id.
    package static let byteCount = Digest.byteCount

    /// Reads an id from exactly 32 raw bytes; nil for any other count.
    package init?(rawBytes: some Sequence<UInt8>) {
        guard let bytes = Digest(rawBytes: rawBytes) else { return nil }
        self.bytes = bytes
    }

    /// Parses 64 lower-case hexadecimal digits; nil for anything else.
    package init?(hex: some StringProtocol) {
        guard let bytes = Digest(hex: hex) else { return nil }
        self.bytes = bytes
    }

    /// The id with the bytes of a digest: the name of a chunk of a public image on the wire.
    package init(_ digest: Digest) { bytes = digest }

    /// The 32 raw bytes.
    package var rawBytes: [UInt8] { bytes.rawBytes }

    /// 64 lower-case hexadecimal digits: safe in a path and in a URL.
    package var hex: String { bytes.hex }

    /// The first 12 hexadecimal digits, for people.
    package var short: String { bytes.short }

    /// The id as four big-endian words, for mixing into scores and digests without an array.
    package var bigEndianWords: (UInt64, UInt64, UInt64, UInt64) { bytes.words }

    /// All bytes count, since peers choose them: ids that share a part must not share a place in a table.
    package func hash(into hasher: inout Hasher) {
        let words = bytes.words
        hasher.combine(words.0)
        hasher.combine(words.1)
        hasher.combine(words.2)
        hasher.combine(words.3)
    }
}

extension WireID: Comparable, CustomStringConvertible {
    package static func < (x: WireID, y: WireID) -> Bool { x.bytes < y.bytes }

    package var description: String { hex }
}
