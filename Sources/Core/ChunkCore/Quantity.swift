/// Sizes and durations as chunkd, Kubernetes and Go write them. chunkd and chunkgate share this parser, because they
/// read the same environment variables.
package enum Quantity {
    /// Limit of a text, in bytes.
    package static let maxLength: Int = 64
    /// Limit of digits after the decimal point.
    private static let maxDecimals: Int = 9

    private static let sizeUnits: [String: UInt64] = [
        "B": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30, "TiB": 1 << 40, "PiB": 1 << 50,
        "Ki": 1 << 10, "Mi": 1 << 20, "Gi": 1 << 30, "Ti": 1 << 40, "Pi": 1 << 50,
    ]
    /// Go accepts both the micro sign and the Greek letter.
    private static let timeUnits: [String: UInt64] = [
        "us": 1, "\u{B5}s": 1, "\u{3BC}s": 1, "ms": 1000, "s": 1_000_000, "m": 60_000_000, "h": 3_600_000_000,
        "d": 86_400_000_000,
    ]

    /// Bytes of `10GiB`, `10Gi`, `10 GiB` or `1.5GiB`, rounded down. Only `0` needs no unit. `10G` and `10GB` are nil:
    /// Kubernetes reads such units as powers of 1000, docker as powers of 1024.
    package static func bytes(_ text: String) -> UInt64? {
        if text == "0" { return 0 }
        var rest: Substring = text[...]
        guard text.utf8.count <= maxLength, let value = term(&rest, sizeUnits), rest.isEmpty else { return nil }
        return value
    }

    /// Microseconds of `30s`, `1.5h`, `1h30m` or `7d`, rounded down. Only `0` needs no unit.
    package static func microseconds(_ text: String) -> Int64? {
        if text == "0" { return 0 }
        guard text.utf8.count <= maxLength else { return nil }
        var rest: Substring = text[...]
        var sum: Int64 = 0
        while true {
            guard let value = term(&rest, timeUnits).flatMap({ Int64(exactly: $0) }), value <= .max - sum else {
                return nil
            }
            sum += value
            if rest.isEmpty { return sum }
            if rest.first == " " { rest.removeFirst() }
        }
    }

    /// Takes a number and its unit from the start of `rest`.
    private static func term(_ rest: inout Substring, _ units: [String: UInt64]) -> UInt64? {
        func take(while isPart: (Character) -> Bool) -> Substring {
            let part: Substring = rest.prefix(while: isPart)
            rest = rest[part.endIndex...]
            return part
        }
        guard let whole = UInt64(take { $0.isASCII && $0.isNumber }) else { return nil }
        var decimals: Substring = "0"
        if rest.first == "." {
            rest.removeFirst()
            decimals = take { $0.isASCII && $0.isNumber }
        }
        if rest.first == " " { rest.removeFirst() }
        guard decimals.count <= maxDecimals, let fraction = UInt64(decimals),
            let factor = units[String(take { $0.isLetter })], factor > 1 || fraction == 0
        else { return nil }
        let scale: UInt128 = decimals.reduce(1) { (scale: UInt128, _) in scale * 10 }
        let part: UInt128 = UInt128(fraction) * UInt128(factor) / scale
        return UInt64(exactly: UInt128(whole) * UInt128(factor) + part)
    }
}
