import Yams

/// Turns libyaml's errors into messages that name the line and the likely cause.
enum YAMLSyntax {
    static func error(_ error: any Error, in text: String, file: String) -> SettingsError {
        switch error as? YamlError {
        case .scanner(let context, let problem, let mark, _), .parser(let context, let problem, let mark, _),
            .composer(let context, let problem, let mark, _):
            let lines: [Substring] = text.split(omittingEmptySubsequences: false, whereSeparator: \.isNewline)
            let line: Substring = lines.indices.contains(mark.line - 1) ? lines[mark.line - 1] : ""
            let full: String = problem + (context.map { " " + $0.text } ?? "")
            return SettingsError(
                .syntax, origin: "\(file):\(mark.line)",
                "not YAML: " + (cause(full, line: line) ?? "\(full), at column \(mark.column)"))
        case .duplicatedKeysInMapping(let keys, let context):
            return SettingsError(
                .syntax, origin: "\(file):\(context.mark.line)",
                "not YAML: \(keys.sorted().joined(separator: ", ").prefix(200)) occurs twice; merge the two entries")
        case .reader(let problem, _, _, _): return SettingsError(.syntax, origin: file, "not YAML: \(problem)")
        default:
            let line: String = "\(error)".split(whereSeparator: \.isNewline).joined(separator: " ")
            return SettingsError(.syntax, origin: file, "not YAML: \(line.prefix(300))")
        }
    }

    private static func cause(_ problem: String, line: Substring) -> String? {
        if line.prefix(while: \.isWhitespace).contains("\t") || problem.contains("tab character") {
            return "the line is indented with a tab, which YAML forbids; indent with spaces"
        }
        if line.contains("\u{A0}") { return "the line has a no-break space (U+00A0); replace it with a space" }
        if problem.contains("alias") {
            return "\(problem); an unquoted * refers to an anchor, so put a pattern in quotes: \"*\""
        }
        if problem.contains("another document") { return "the file has several documents; remove the second ---" }
        if line.contains("]:") { return "\(problem); put an IPv6 address in quotes: \"[::1]:4711\"" }
        return nil
    }
}
