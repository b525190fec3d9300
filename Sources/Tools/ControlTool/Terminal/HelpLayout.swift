import Settings

/// Lays out the help that ArgumentParser writes. Paragraphs are wrapped again, whatever their line breaks in the source
/// are, and examples can be copied. Pure.
package enum HelpLayout {
    /// The width to ask ArgumentParser for: it must not break lines itself.
    package static let unbroken = 1 << 16
    /// The column in which ArgumentParser begins the description of an option.
    private static let meaningColumn = 26
    /// Replaces a space at which no line may end.
    private static let noBreak = "\u{A0}"

    /// Help, or a message about wrong usage. Other texts, such as a completion script, are returned as they are.
    package static func fit(_ text: String) -> String {
        let isHelp = text.hasPrefix("OVERVIEW: ")
        guard isHelp || text.contains("\nUsage: ") else { return text }
        var out: [String] = []
        var paragraph: [Substring] = []
        var isList = !isHelp
        for line in text.split(separator: "\n", omittingEmptySubsequences: false) {
            let isUsage = line.lowercased().hasPrefix("usage: ")
            if !isList, !isUsage, let first = line.first, first != " " {
                paragraph.append(line)
                continue
            }
            if !paragraph.isEmpty { out.append(Paragraph.wrapped(paragraph.joined(separator: " "))) }
            paragraph = []
            if isUsage {
                isList = true
                // An option and its value stay together.
                out.append(Paragraph.wrapped(line.replacing(" <", with: noBreak + "<"), indent: "usage: ".count))
            } else if isList {
                out.append(isHelp ? Paragraph.wrapped(line, indent: meaningColumn) : String(line))
            } else {
                out.append(example(line))
            }
        }
        return out.joined(separator: "\n").replacing(noBreak, with: " ")
    }

    /// Breaks a long command as shells allow it, with a backslash, but not within quotes.
    private static func example(_ line: Substring) -> String {
        guard line.count > Paragraph.columns else { return String(line) }
        let parts = line.split(separator: "'", omittingEmptySubsequences: false).enumerated()
        let text = parts.map { $0 % 2 == 1 ? $1.replacing(" ", with: noBreak) : $1 }.joined(separator: "'")
        return Paragraph.wrapped(text, indent: 4, end: " \\")
    }
}
