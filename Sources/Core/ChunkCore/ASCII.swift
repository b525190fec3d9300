/// Classes of ASCII characters, for parsers that work on UTF-8.
extension UInt8 {
    package var isDigit: Bool { self >= 48 && self <= 57 }
    package var isUppercase: Bool { self >= 65 && self <= 90 }
    package var isLowerAlphanumeric: Bool { isDigit || (self >= 97 && self <= 122) }
    package var isAlphanumeric: Bool { isLowerAlphanumeric || isUppercase }

    /// The value of `0-9` or `a-f`.
    package var lowerHexValue: UInt8? { isDigit ? self - 48 : self >= 97 && self <= 102 ? self - 87 : nil }
    /// The value of a hexadecimal digit of either case.
    package var hexValue: UInt8? { (isUppercase ? self + 32 : self).lowerHexValue }
}

/// Bytes as pairs of lower-case hexadecimal digits.
package enum Hex {
    package static func text(_ bytes: some Sequence<UInt8>) -> String {
        let digits: [UInt8] = Array("0123456789abcdef".utf8)
        var out: [UInt8] = []
        for byte in bytes {
            out.append(digits[Int(byte >> 4)])
            out.append(digits[Int(byte & 15)])
        }
        return String(decoding: out, as: UTF8.self)
    }

    /// Nil for an odd number of digits and for any other character.
    package static func bytes(_ text: some StringProtocol) -> [UInt8]? {
        let digits: [UInt8] = text.utf8.compactMap(\.lowerHexValue)
        guard digits.count == text.utf8.count, digits.count % 2 == 0 else { return nil }
        return stride(from: 0, to: digits.count, by: 2).map { digits[$0] << 4 | digits[$0 + 1] }
    }
}
