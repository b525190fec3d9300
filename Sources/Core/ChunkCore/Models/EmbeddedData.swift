/// A descriptor's `data`: base64 with padding (RFC 4648 section 4).
enum EmbeddedData {
    private static let digits: [UInt8] = Array("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/".utf8)
    private static let padding: UInt8 = UInt8(ascii: "=")

    static func text(_ bytes: [UInt8]) -> String {
        var out: [UInt8] = []
        for start in stride(from: 0, to: bytes.count, by: 3) {
            let count: Int = min(3, bytes.count - start)
            var bits: Int = 0
            for place in 0..<count { bits |= Int(bytes[start + place]) << (16 - 8 * place) }
            for place in 0..<4 {
                let value: Int = bits >> (18 - 6 * place)
                out.append(place <= count ? digits[value & 63] : padding)
            }
        }
        return String(decoding: out, as: UTF8.self)
    }

    /// Nil for anything that `text` does not produce.
    static func bytes(_ encoded: String) -> [UInt8]? {
        var out: [UInt8] = []
        var (bits, count): (Int, Int) = (0, 0)
        for digit in encoded.utf8 where digit != padding {
            guard let value: Int = digits.firstIndex(of: digit) else { return nil }
            bits = (bits & 0xFF) << 6 | value
            count += 6
            guard count >= 8 else { continue }
            count -= 8
            out.append(UInt8(truncatingIfNeeded: bits >> count))
        }
        return text(out) == encoded ? out : nil
    }
}
