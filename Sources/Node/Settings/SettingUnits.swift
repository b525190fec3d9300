import ChunkCore

/// Values with units, as the configuration has them. Only `0` needs no unit. A text with more than one meaning is nil,
/// so that `50GB` or a bare `5` is an error and never a guess.
package enum SettingUnits {
    /// The form of a size, for error messages and the documentation.
    package static let sizeForm = "a size such as 512KiB, 8MiB or 50GiB (B, KiB, MiB, GiB, TiB)"
    package static let rateForm = "a rate such as 100MiB/s, or unlimited"
    package static let durationForm = "a duration such as 200ms, 30s or 1h30m (us, ms, s, m, h, d)"

    /// A size in bytes.
    package static func size(_ text: String) -> UInt64? { Quantity.bytes(text) }

    /// A rate in bytes per second. The inner nil means `unlimited`, or `none` as `chunkctl limits` prints it.
    package static func rate(_ text: String) -> UInt64?? {
        if ["unlimited", "none"].contains(text.lowercased()) { return .some(nil) }
        guard text.hasSuffix("/s"), let value = size(String(text.dropLast(2))), value > 0 else { return nil }
        return .some(value)
    }

    package static func duration(_ text: String) -> Duration? { Quantity.microseconds(text).map { .microseconds($0) } }

    /// The booleans of YAML 1.2.
    static func bool(_ text: String) -> Bool? {
        ["true", "True", "TRUE"].contains(text) ? true : ["false", "False", "FALSE"].contains(text) ? false : nil
    }

    /// Why `size` refuses a text and what to write, as the end of a message; empty when that is not known.
    package static func advice(forSize text: String, suffix: String = "") -> String {
        let number: Substring = text.prefix { $0.isNumber || $0 == "." }
        let unit: Substring = text.dropFirst(number.count).drop { $0 == " " }
        guard let letter = unit.first else {
            return size(number + "B") == nil ? "" : " (the unit is missing: for bytes write \(number)B\(suffix))"
        }
        let binary: String = number + letter.uppercased() + "iB"
        guard size(binary) != nil else { return "" }
        switch unit.dropFirst().lowercased() {
        case "", "b": return " (\(unit) can mean a power of 1000 or of 1024: write \(binary)\(suffix))"
        case "i", "ib": return " (write \(binary)\(suffix))"
        case "bps", "bit": return " (the unit is bytes, not bits: divide by 8)"
        default: return ""
        }
    }

    /// As `advice(forSize:)`, for `rate`.
    package static func advice(forRate text: String) -> String {
        let amount: String = text.hasSuffix("/s") ? String(text.dropLast(2)) : text
        return size(amount) == 0 ? " (for no limit, write unlimited)" : advice(forSize: amount, suffix: "/s")
    }

    /// The text of a size, with the largest unit that divides it. `size` can read it back.
    package static func text(size bytes: UInt64) -> String {
        for (name, shift) in [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)] as [(String, UInt64)] {
            if bytes > 0, bytes % (1 << shift) == 0 { return "\(bytes >> shift)\(name)" }
        }
        return bytes == 0 ? "0" : "\(bytes)B"
    }
}
