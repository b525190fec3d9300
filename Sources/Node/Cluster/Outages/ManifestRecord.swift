import ChunkCore
import Integrity
import OCISpec

/// A registry's answer, as it is stored and sent to peers: docs/internals/formats/store.md, "Registry records". A value.
struct ManifestRecord: Equatable, Sendable {
    static let maxBytes: Int = 256 << 10

    /// Unix seconds.
    let time: UInt64
    /// `HOST/NAME@DIGEST` or `HOST/NAME:TAG` for a public answer, or one of the subjects of a `RecordScope`.
    let subject: String
    /// The manifest or image index, or the digest that the tag had. Sealed, unless it is a public answer.
    let body: [UInt8]

    var encoded: [UInt8] { Array("\(time) \(subject)\n".utf8) + body }

    var isRefusal: Bool { subject.hasPrefix("?") }
    var isSealed: Bool { isRefusal || subject.hasPrefix("!") }

    /// What its repository's refusal withdraws. Nil for a refusal, and for an invalid subject.
    var group: String? {
        if subject.hasPrefix("!") { return String(subject.prefix { $0 != "/" }) }
        return (try? Reference(subject)).map { RecordScope(anonymousAt: $0).group }
    }

    static func text(of reference: Reference) -> String {
        "\(reference.name)\(reference.digest == nil ? ":" : "@")\(reference.target)"
    }

    static func name(_ subject: String) -> Digest { SHA256.hash(Array("chunkd public manifest 2\0\(subject)".utf8)) }
}

extension ManifestRecord {
    init?(decoding bytes: [UInt8]) {
        guard bytes.count <= Self.maxBytes, let end = bytes.firstIndex(of: UInt8(ascii: "\n")) else { return nil }
        let words: [Substring] = String(decoding: bytes[..<end], as: UTF8.self).split(separator: " ")
        guard words.count == 2, let time = UInt64(words[0]) else { return nil }
        self.init(time: time, subject: String(words[1]), body: Array(bytes[(end + 1)...]))
    }
}
