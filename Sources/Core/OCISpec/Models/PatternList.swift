/// Splits a list of patterns as people write it: with commas, lines or spaces between them, in JSON, Python or YAML
/// syntax, or with braces. A literal comma or brace is written `[,]` or `[{]`.
package enum PatternList {
    package static func split(_ text: String) -> [String] {
        var list: Substring = trimmed(text[...])
        // Brackets alone are a set of characters, which has no quotes and no wildcard beside a comma.
        if list.first == "[", list.last == "]", list.dropFirst().dropLast().contains(where: { "\"'*".contains($0) }),
            list.contains(where: { "\"',.".contains($0) }), !list.dropFirst().contains("[") || list.contains("\"")
        {
            list = list.dropFirst().dropLast()
        }
        return items(of: list).flatMap(words).map(unquoted).filter { !$0.isEmpty }.flatMap(expanded)
    }

    /// The same for a flag, whose value may be one name with a comma, as in `data,v1.csv`.
    package static func split(flag text: String) -> [String] {
        let isList: Bool =
            text.contains(", ") || text.contains { "\"'{".contains($0) || $0.isNewline }
            || text.split(separator: ",").allSatisfy {
                $0.contains { "*./".contains($0) } || !$0.contains(where: \.isLowercase)
            }
        return text.isEmpty || text.contains(",") && !isList ? [text] : split(text)
    }

    private static func items(of list: Substring) -> [Substring] {
        var closing: Character?
        let items: [Substring] = list.split { character in
            if character.isNewline { closing = nil }
            if let awaited: Character = closing {
                if character == awaited { closing = nil }
                return false
            }
            closing = character == "[" ? "]" : character == "{" ? "}" : nil
            return character == "," || character.isNewline
        }
        return items.map(trimmed).map { $0.hasPrefix("- ") ? trimmed($0.dropFirst(2)) : $0 }
    }

    /// A space separates patterns unless one of the words could only be the part of a file's name.
    private static func words(of item: Substring) -> [Substring] {
        let words: [Substring] = item.split(whereSeparator: \.isWhitespace)
        let arePatterns: Bool = words.allSatisfy { $0.contains("*") || $0.contains(".") || $0.last == "/" }
        let isQuoted: Bool = unquoted(item).count < item.count && !item.dropFirst().dropLast().contains(item.prefix(1))
        return arePatterns && !isQuoted && item.contains("*") ? words : [item]
    }

    private static func unquoted(_ word: Substring) -> Substring {
        let isQuoted: Bool = word.count >= 2 && word.first == word.last && (word.first == "\"" || word.first == "'")
        return isQuoted ? word.dropFirst().dropLast() : word
    }

    /// Expands the first `{a,b}`.
    private static func expanded(_ word: Substring) -> [String] {
        guard let open = word.firstIndex(of: "{"), let close = word[open...].firstIndex(of: "}"),
            word[open..<close].contains(","), word[..<open].last != "["
        else { return [String(word)] }
        return word[open..<close].dropFirst().split(separator: ",", omittingEmptySubsequences: false)
            .map { String(word[..<open] + trimmed($0) + word[close...].dropFirst()) }
    }

    private static func trimmed(_ text: Substring) -> Substring {
        var rest: Substring = text.drop(while: \.isWhitespace)
        while rest.last?.isWhitespace == true { rest.removeLast() }
        return rest
    }
}
