import ChunkCore

/// AWS's `config` or `credentials` file. Callers limit its size. Value type.
package struct AWSConfigFile: Sendable {
    /// By the words of a section's name. A nested setting is named `OUTER.INNER`.
    package private(set) var sections: [[String]: [String: String]] = [:]

    package init(_ file: String) {
        var section: [String] = []
        /// The last setting without a value, to which lines with more indentation belong.
        var outer: (name: String, indentation: Int)?
        for line in file.split(whereSeparator: \.isNewline) {
            let text: String = Self.trimmed(line)
            if text.hasPrefix("#") || text.hasPrefix(";") { continue }
            if text.hasPrefix("[") {
                let words: [Substring] = text.dropFirst().prefix { $0 != "]" }
                    .split(maxSplits: 1, whereSeparator: \.isWhitespace)
                (section, outer) = (words.map { Self.trimmed($0).filter { !"\"'".contains($0) } }, nil)
                sections[section] = sections[section] ?? [:]
                continue
            }
            guard let equals: String.Index = text.firstIndex(of: "=") else { continue }
            let name: String = Self.trimmed(text[..<equals]).lowercased()
            let value: String = Self.trimmed(text[equals...].dropFirst())
            let indentation: Int = line.prefix(while: \.isWhitespace).count
            if let outer, indentation > outer.indentation {
                sections[section, default: [:]]["\(outer.name).\(name)"] = value
                continue
            }
            outer = value.isEmpty ? (name, indentation) : nil
            sections[section, default: [:]][name] = value.isEmpty ? nil : value
        }
    }

    private static func trimmed(_ text: Substring) -> String { TextFile(text: text).trimmedValue }
}
