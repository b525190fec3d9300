extension Unicode.Scalar {
    /// Whether a terminal acts on it instead of showing it: C0 and C1 controls, line and paragraph separators, and the
    /// marks that reorder text (Unicode's Bidi_Control).
    package var controlsTerminal: Bool {
        switch value {
        case ..<0x20, 0x7F...0x9F, 0x61C, 0x200E, 0x200F, 0x2028...0x202E, 0x2066...0x2069: true
        default: false
        }
    }
}

/// Makes text from images, servers and users safe to print.
package enum TerminalText {
    /// Writes each control character that is not in `keeping` as `\u001b`. That is JSON's escape, so a JSON document
    /// keeps its meaning.
    package static func escaped(_ text: String, keeping: [Unicode.Scalar] = []) -> String {
        func isEscaped(_ scalar: Unicode.Scalar) -> Bool { scalar.controlsTerminal && !keeping.contains(scalar) }
        guard text.unicodeScalars.contains(where: isEscaped) else { return text }
        var out: String = ""
        for scalar in text.unicodeScalars {
            guard isEscaped(scalar) else {
                out.unicodeScalars.append(scalar)
                continue
            }
            let digits: String = String(scalar.value, radix: 16)
            out += "\\u" + String(repeating: "0", count: 4 - digits.count) + digits
        }
        return out
    }
}
