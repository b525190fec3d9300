import ChunkCore

/// AWS's `config` or `credentials` file, as Python's configparser reads it. Callers limit its size. Value type.
package struct AWSConfigFile: Sendable {
    /// By the words of a section's name. A nested setting is named `OUTER.INNER`.
    private var sections: [[String]: [String: String]] = [:]
    /// The number of the first line that has no meaning.
    package private(set) var invalidLine: Int?

    package init(_ file: String) {
        var section: [String] = []
        /// The last setting, to which lines with more indentation belong.
        var outer: (name: String, indentation: Int, isNested: Bool)?
        for (index, line) in file.split(omittingEmptySubsequences: false, whereSeparator: \.isNewline).enumerated() {
            let text: String = Self.trimmed(line)
            if text.isEmpty || text.hasPrefix("#") || text.hasPrefix(";") { continue }
            let indentation: Int = line.prefix(while: \.isWhitespace).count
            if indentation <= outer?.indentation ?? 0 { outer = nil }
            if let outer, !outer.isNested {
                sections[section, default: [:]][outer.name, default: ""] += "\n" + text
            } else if text.hasPrefix("[") {
                let words: [Substring] = text.dropFirst().prefix { $0 != "]" }
                    .split(maxSplits: 1, whereSeparator: \.isWhitespace)
                (section, outer) = (words.map { Self.trimmed($0).filter { !"\"'".contains($0) } }, nil)
                sections[section] = sections[section] ?? [:]
            } else if let sign: String.Index = text.firstIndex(where: { $0 == "=" || $0 == ":" }) {
                let name: String = Self.trimmed(text[..<sign]).lowercased()
                let value: String = Self.trimmed(text[sign...].dropFirst())
                sections[section, default: [:]][outer.map { "\($0.name).\(name)" } ?? name] =
                    value.isEmpty ? nil : value
                outer = outer ?? (name, indentation, value.isEmpty)
            } else {
                invalidLine = invalidLine ?? index + 1
            }
        }
    }

    /// A section with what it inherits from `[DEFAULT]`.
    package subscript(name: [String]) -> [String: String]? {
        sections[name]?.merging(sections[["DEFAULT"]] ?? [:]) { own, _ in own }
    }

    private static func trimmed(_ text: Substring) -> String { TextFile(text: text).trimmedValue }
}
