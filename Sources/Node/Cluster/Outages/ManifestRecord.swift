import ChunkCore
import OCISpec

/// What a registry answered to an anonymous request, as it is stored and sent to peers:
/// docs/internals/formats/store.md, "Public manifests". A value.
struct ManifestRecord: Equatable, Sendable {
    static let maxBytes: Int = 256 << 10

    /// Unix seconds.
    let time: UInt64
    /// `HOST/NAME@DIGEST` or `HOST/NAME:TAG`.
    let reference: String
    /// The manifest or image index, or the digest that the tag had.
    let body: [UInt8]

    var encoded: [UInt8] { Array("\(time) \(reference)\n".utf8) + body }

    static func text(of reference: Reference) -> String {
        "\(reference.name)\(reference.digest == nil ? ":" : "@")\(reference.target)"
    }
}

extension ManifestRecord {
    init?(decoding bytes: [UInt8]) {
        guard bytes.count <= Self.maxBytes, let end = bytes.firstIndex(of: UInt8(ascii: "\n")) else { return nil }
        let words: [Substring] = String(decoding: bytes[..<end], as: UTF8.self).split(separator: " ")
        guard words.count == 2, let time = UInt64(words[0]) else { return nil }
        self.init(time: time, reference: String(words[1]), body: Array(bytes[(end + 1)...]))
    }
}
