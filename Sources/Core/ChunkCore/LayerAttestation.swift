/// A signed statement that headers and a chunk index belong to a layer's archive (docs/internals/formats/lazy.md, "Attestations").
///
/// With it, chunkgate mounts a layer before its archive has come as a whole. Value type.
package struct LayerAttestation: Equatable, Sendable {
    package static let mediaType = "application/vnd.chunkd.layer.voucher.v1"
    /// Limit of bytes of an attestation.
    package static let maxBytes = 32 << 10

    /// SHA-256 of the uncompressed archive: the layer's diff ID.
    package let diffID: Digest
    /// SHA-256 of the archive without its file data.
    package let headers: Digest
    /// SHA-256 of the chunk index of the file data; nil for a layer without data.
    package let index: Digest?
    /// The signer's certificate in DER, followed by those of intermediate CAs.
    package let certificate: [UInt8]
    package let signature: [UInt8]

    package init(
        diffID: Digest, headers: Digest, index: Digest?, certificate: [UInt8] = [], signature: [UInt8] = []
    ) {
        self.diffID = diffID
        self.headers = headers
        self.index = index
        self.certificate = certificate
        self.signature = signature
    }

    /// The text that is signed.
    package var statement: [UInt8] {
        Array("chunkd-layer 1\narchive \(diffID.hex)\nheaders \(headers.hex)\nindex \(index?.hex ?? "-")\n".utf8)
    }

    package func encoded() -> [UInt8] {
        statement + Array("certificate \(Hex.text(certificate))\nsignature \(Hex.text(signature))\n".utf8)
    }

    /// Nil for anything but a whole attestation. The signature is not checked.
    package init?(decoding bytes: [UInt8]) {
        guard bytes.count <= Self.maxBytes else { return nil }
        let lines = String(decoding: bytes, as: UTF8.self).split(separator: "\n", omittingEmptySubsequences: false)
        guard lines.count == 7 else { return nil }
        func value(_ line: Int, _ word: String) -> Substring? {
            lines[line].hasPrefix(word + " ") ? lines[line].dropFirst(word.utf8.count + 1) : nil
        }
        guard let diffID = value(1, "archive").flatMap({ Digest(hex: $0) }),
            let headers = value(2, "headers").flatMap({ Digest(hex: $0) }), let index = value(3, "index"),
            let certificate = value(4, "certificate").flatMap(Hex.bytes),
            let signature = value(5, "signature").flatMap(Hex.bytes)
        else { return nil }
        self.init(
            diffID: diffID, headers: headers, index: Digest(hex: index), certificate: certificate,
            signature: signature)
        guard encoded() == bytes else { return nil }
    }

}
