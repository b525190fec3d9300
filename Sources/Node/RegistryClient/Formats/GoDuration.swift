/// Durations as containerd and the kubelet write them, such as `1h30m` or `1.5s` (pkg.go.dev/time, "ParseDuration").
enum GoDuration {
    /// Limit of the text in bytes.
    static let maxLength: Int = 64
    /// Longer durations are reduced to this one, a year.
    static let maxSeconds: Double = 31_536_000

    private static let units: [Substring: Double] = [
        "ns": 1e-9, "us": 1e-6, "µs": 1e-6, "μs": 1e-6, "ms": 1e-3, "s": 1, "m": 60, "h": 3600,
    ]

    /// The duration; nil for a malformed or negative one.
    static func parse(_ text: String) -> Duration? {
        guard (1...maxLength).contains(text.utf8.count) else { return nil }
        if text == "0" { return .zero }
        var rest: Substring = text[...]
        var seconds: Double = 0
        while !rest.isEmpty {
            let number: Substring = rest.prefix(while: isNumeric)
            let unit: Substring = rest.dropFirst(number.count).prefix { !isNumeric($0) }
            guard let value = Double(number), let factor = units[unit] else { return nil }
            seconds += value * factor
            rest = rest.dropFirst(number.count + unit.count)
        }
        return .seconds(min(seconds, maxSeconds))
    }

    private static func isNumeric(_ character: Character) -> Bool { "0123456789.".contains(character) }
}
