/// Percent-encoding (RFC 3986 section 2.1).
package enum PercentEncoding {
    /// Encodes everything but unreserved characters and those of `kept`.
    package static func encode(_ text: some StringProtocol, keeping kept: String = "") -> String {
        encode(text) { $0.isAlphanumeric || "-._~".utf8.contains($0) || kept.utf8.contains($0) }
    }

    /// Encodes every byte that is not plain. `isPlain` must be false for `%`, and for bytes outside ASCII.
    package static func encode(_ text: some StringProtocol, unless isPlain: (UInt8) -> Bool) -> String {
        let digits: [UInt8] = Array("0123456789ABCDEF".utf8)
        var out: [UInt8] = []
        for unit in text.utf8 {
            if isPlain(unit) {
                out.append(unit)
            } else {
                out += [UInt8(ascii: "%"), digits[Int(unit >> 4)], digits[Int(unit & 15)]]
            }
        }
        return String(decoding: out, as: UTF8.self)
    }

    /// Nil for an incomplete escape, or if the result is not UTF-8.
    package static func decode(_ bytes: ArraySlice<UInt8>) -> String? {
        var rest: ArraySlice<UInt8> = bytes
        var out: [UInt8] = []
        while var unit = rest.popFirst() {
            if unit == UInt8(ascii: "%") {
                guard let high = rest.popFirst()?.hexValue, let low = rest.popFirst()?.hexValue else { return nil }
                unit = high << 4 | low
            }
            out.append(unit)
        }
        return String(validating: out, as: UTF8.self)
    }
}
