import ChunkCore

/// `Content-Range` of a single byte range (RFC 9110 section 14.4). Value type, safe on any thread.
package struct ContentRange: Hashable, Sendable {
    /// The range of bytes in the response; nil in the unsatisfied form `bytes */N` of a 416 response.
    package let range: Range<UInt64>?
    /// Bytes of the whole representation; nil when the server wrote `*`.
    package let totalSize: UInt64?

    /// Parses `bytes FIRST-LAST/(TOTAL|*)` or `bytes */TOTAL`; nil for anything else, for LAST < FIRST and for
    /// LAST >= TOTAL.
    package init?(_ value: some StringProtocol) {
        var scanner = HeaderScanner(value)
        guard scanner.token().map({ $0.lowercased() == "bytes" }) == true, scanner.skip(32) else { return nil }
        scanner.skipSpaces()
        var range: Range<UInt64>?
        if !scanner.skip(UInt8(ascii: "*")) {
            // The end is limited to 2^63, so that sums of offsets elsewhere cannot overflow.
            guard let first = scanner.decimal(), scanner.skip(UInt8(ascii: "-")), let last = scanner.decimal(),
                first <= last, last < UInt64(Int64.max)
            else { return nil }
            range = first..<last + 1
        }
        guard scanner.skip(UInt8(ascii: "/")) else { return nil }
        var total: UInt64?
        if !scanner.skip(UInt8(ascii: "*")) {
            guard let parsed = scanner.decimal(), parsed <= UInt64(Int64.max) else { return nil }
            total = parsed
        }
        scanner.skipSpaces()
        guard scanner.isAtEnd, range != nil || total != nil else { return nil }
        if let range, let total, range.upperBound > total { return nil }
        self.range = range
        totalSize = total
    }
}

/// Walks the bytes of one header value. Every step is bounded by the value's length; nothing traps.
struct HeaderScanner {
    private let bytes: [UInt8]
    private var at = 0

    /// Values longer than the limit are cut, and so fail to parse at their end.
    init(_ value: some StringProtocol) { bytes = Array(value.utf8.prefix(OCILimits.maxHeaderValueLength)) }

    var isAtEnd: Bool { at == bytes.count }
    var isAtDigit: Bool { at < bytes.count && (48...57).contains(bytes[at]) }
    var next: UInt8? { at < bytes.count ? bytes[at] : nil }

    mutating func skip(_ unit: UInt8) -> Bool {
        guard next == unit else { return false }
        at += 1
        return true
    }

    mutating func skipSpaces() {
        while let unit = next, unit == 32 || unit == 9 { at += 1 }
    }

    /// An unsigned decimal of at most 64 bits; nil without digits or on overflow.
    mutating func decimal() -> UInt64? {
        guard isAtDigit else { return nil }
        var value: UInt64 = 0
        while isAtDigit {
            let (scaled, overflow1) = value.multipliedReportingOverflow(by: 10)
            let (sum, overflow2) = scaled.addingReportingOverflow(UInt64(bytes[at] - 48))
            guard !overflow1, !overflow2 else { return nil }
            value = sum
            at += 1
        }
        return value
    }

    /// An RFC 9110 token (section 5.6.2), or nil without moving.
    mutating func token() -> String? {
        let start = at
        while let unit = next, Self.isTokenUnit(unit) { at += 1 }
        return at == start ? nil : String(decoding: bytes[start..<at], as: UTF8.self)
    }

    /// A quoted string (section 5.6.4) without its quotes and escapes; nil when it is not closed or holds controls.
    mutating func quotedString() -> String? {
        guard skip(UInt8(ascii: "\"")) else { return nil }
        var out: [UInt8] = []
        while let unit = next {
            at += 1
            switch unit {
            case UInt8(ascii: "\""): return String(decoding: out, as: UTF8.self)
            case UInt8(ascii: "\\"):
                guard let escaped = next, escaped >= 32, escaped != 127 else { return nil }
                out.append(escaped)
                at += 1
            case 9, 32...126, 128...: out.append(unit)
            default: return nil
            }
        }
        return nil
    }

    /// Skips a token68 (RFC 9110 section 11.2), which must be followed by a comma or the end. False without moving when
    /// there is none.
    mutating func token68() -> Bool {
        var end = at
        while end < bytes.count, Self.isToken68Unit(bytes[end]) { end += 1 }
        guard end > at else { return false }
        while end < bytes.count, bytes[end] == UInt8(ascii: "=") { end += 1 }
        var after = end
        while after < bytes.count, bytes[after] == 32 || bytes[after] == 9 { after += 1 }
        guard after == bytes.count || bytes[after] == UInt8(ascii: ",") else { return false }
        at = end
        return true
    }

    static func isTokenUnit(_ unit: UInt8) -> Bool { unit.isAlphanumeric || "!#$%&'*+-.^_`|~".utf8.contains(unit) }
    private static func isToken68Unit(_ unit: UInt8) -> Bool { unit.isAlphanumeric || "-._~+/".utf8.contains(unit) }
}
