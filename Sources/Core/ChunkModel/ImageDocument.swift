/// Reads the few digests of an ordinary image's documents that chunkgate needs, without a JSON library (RFC 8259).
///
/// chunkgate has hashed the documents, so their text is what their digest stands for. A document in which one of these
/// members occurs twice is refused, since two readers could take different ones.
package enum ImageDocument {
    /// The reason why a document is not understood.
    package struct Invalid: Error, Equatable, CustomStringConvertible {
        package let description: String
    }

    /// The message for an image that needs more devices than a mount can have.
    package static let tooManyDataLayers: String =
        "more than \(Limits.maxBlobsPerImage) of its layers have file data: squash some of them"

    /// The digest of the config that an image manifest names.
    package static func config(ofManifest bytes: [UInt8]) throws(Invalid) -> Digest {
        var reader = JSONReader(bytes)
        var found: [Digest] = []
        try reader.object { key, value throws(Invalid) in
            guard key == "config" else { return false }
            try value.object { key, value throws(Invalid) in
                guard key == "digest" else { return false }
                found.append(try value.digest())
                return true
            }
            return true
        }
        guard found.count == 1 else { throw Invalid(description: "the manifest names \(found.count) configs") }
        return found[0]
    }

    /// The digests of the uncompressed layers that an image config names, from the first layer to the last.
    package static func diffIDs(ofConfig bytes: [UInt8]) throws(Invalid) -> [Digest] {
        var reader = JSONReader(bytes)
        var found: [[Digest]] = []
        try reader.object { key, value throws(Invalid) in
            guard key == "rootfs" else { return false }
            try value.object { key, value throws(Invalid) in
                guard key == "diff_ids" else { return false }
                var list: [Digest] = []
                try value.array { value throws(Invalid) in
                    guard list.count < Limits.maxLayersPerImage else {
                        throw Invalid(description: "the image has more than \(Limits.maxLayersPerImage) layers")
                    }
                    list.append(try value.digest())
                }
                found.append(list)
                return true
            }
            return true
        }
        guard found.count == 1 else { throw Invalid(description: "the config has \(found.count) lists of layers") }
        return found[0]
    }
}

/// Walks through JSON text. It checks only what it needs: a text that is no JSON may pass, but never traps or hangs.
private struct JSONReader {
    private let bytes: [UInt8]
    private var at = 0

    init(_ bytes: [UInt8]) { self.bytes = bytes }

    private func invalid(_ expected: String) -> ImageDocument.Invalid {
        ImageDocument.Invalid(description: "not an image document: expected \(expected) at byte \(at)")
    }

    private mutating func skipSpace() {
        while at < bytes.count, [0x20, 0x09, 0x0A, 0x0D].contains(bytes[at]) { at += 1 }
    }

    /// Takes a byte if it comes next.
    private mutating func take(_ character: Unicode.Scalar) -> Bool {
        skipSpace()
        guard at < bytes.count, bytes[at] == UInt8(ascii: character) else { return false }
        at += 1
        return true
    }

    /// Calls `member` for each member of an object. It returns whether it has read the value.
    mutating func object(
        _ member: (String, inout JSONReader) throws(ImageDocument.Invalid) -> Bool
    ) throws(ImageDocument.Invalid) {
        guard take("{") else { throw invalid("an object") }
        if take("}") { return }
        repeat {
            let key = String(decoding: try string(), as: UTF8.self)
            guard take(":") else { throw invalid("':'") }
            if try !member(key, &self) { try skipValue() }
        } while take(",")
        guard take("}") else { throw invalid("'}'") }
    }

    mutating func array(
        _ element: (inout JSONReader) throws(ImageDocument.Invalid) -> Void
    ) throws(ImageDocument.Invalid) {
        skipSpace()
        // Go writes an empty list as null.
        if bytes[at...].starts(with: "null".utf8) { return at += 4 }
        guard take("[") else { throw invalid("a list") }
        if take("]") { return }
        repeat { try element(&self) } while take(",")
        guard take("]") else { throw invalid("']'") }
    }

    mutating func digest() throws(ImageDocument.Invalid) -> Digest {
        guard let digest = Digest(String(decoding: try string(), as: UTF8.self)) else { throw invalid("a digest") }
        return digest
    }

    /// The text of a string, with its escapes as they are.
    private mutating func string() throws(ImageDocument.Invalid) -> ArraySlice<UInt8> {
        guard take("\"") else { throw invalid("a string") }
        let start = at
        while at < bytes.count, bytes[at] != UInt8(ascii: "\"") { at += bytes[at] == UInt8(ascii: "\\") ? 2 : 1 }
        guard at < bytes.count else { throw invalid("the end of a string") }
        at += 1
        return bytes[start..<at - 1]
    }

    /// Skips a value of any kind, by counting its brackets.
    private mutating func skipValue() throws(ImageDocument.Invalid) {
        var depth = 0
        skipSpace()
        while at < bytes.count {
            switch bytes[at] {
            case UInt8(ascii: "\""): _ = try string()
            case UInt8(ascii: "{"), UInt8(ascii: "["):
                depth += 1
                at += 1
            case UInt8(ascii: "}"), UInt8(ascii: "]"):
                if depth == 0 { return }
                depth -= 1
                at += 1
            case UInt8(ascii: ",") where depth == 0: return
            default: at += 1
            }
        }
    }
}
