import Foundation

/// References of a text to other places in the repository: laws, invariants, documents, sections and tests.
enum Citations {
    /// A document of ours, with the section that is meant, if one is.
    struct Document: Equatable {
        var path: String
        /// As in a link: `docs/internals/kernel.md#law-1-mark-before-mount`.
        var anchor: String?
        /// As in a sentence: `docs/operate/monitoring.md, "Logs"`.
        var section: String?
    }

    /// Numbers of laws: `law 7`, `laws 3 and 4`.
    static func laws(in text: String) -> [Int] {
        matches("\\b[Ll]aws? ([0-9]+)(?:(?:,| and) ([0-9]+))?", in: text).flatMap { groups in
            groups.compactMap { $0.flatMap { Int($0) } }
        }
    }

    /// Numbers of invariants, each an I before its number.
    static func invariants(in text: String) -> [Int] {
        matches("\\bI([0-9]+)\\b", in: text).compactMap { $0[0].flatMap { Int($0) } }
    }

    static func documents(in text: String) -> [Document] {
        matches("\\b(docs/[a-z/-]+\\.md)(?:#([a-z0-9_-]+))?(?:,? \\\\?\"([^\"\\\\]+)\\\\?\")?", in: text).compactMap {
            found in found[0].map { Document(path: $0, anchor: found[1], section: found[2]) }
        }
    }

    /// Links of a Markdown text that name an anchor; the path is empty for one in the text itself.
    static func anchors(in markdown: String) -> [(path: String, anchor: String)] {
        matches("\\]\\(([^)#: ]*)#([^) ]+)\\)", in: markdown).map { ($0[0] ?? "", $0[1] ?? "") }
    }

    /// Tests that a text names as `Suite.test` in a code span. A suite's name is that of its file.
    static func tests(in markdown: String) -> [(suite: String, test: String)] {
        matches("`([A-Za-z]+Tests)\\.([A-Za-z]+)`", in: markdown).map { ($0[0] ?? "", $0[1] ?? "") }
    }

    /// The text as one line, without the marks of comments: a sentence may go on in the next line.
    static func flattened(_ text: String) -> String {
        text.replacingOccurrences(of: "\\n[ \\t]*(?:///?|#)?[ \\t]*", with: " ", options: .regularExpression)
    }

    /// The capture groups of each match.
    static func matches(_ pattern: String, in text: String) -> [[String?]] {
        // A wrong pattern finds nothing, which `CitationsTests.checksCanFail` notices.
        guard let expression = try? NSRegularExpression(pattern: pattern) else { return [] }
        return expression.matches(in: text, range: NSRange(text.startIndex..., in: text)).map { match in
            (1..<match.numberOfRanges).map { Range(match.range(at: $0), in: text).map { String(text[$0]) } }
        }
    }
}

/// The headings of a Markdown document, and what stands below each.
struct Sections {
    private(set) var all: [(heading: String, text: String)] = []
    /// Words in bold at the begin of a paragraph, which serve as headings too.
    private var leads: Set<String> = []

    init(_ markdown: String) {
        var isCode = false
        for line in markdown.split(separator: "\n", omittingEmptySubsequences: false) {
            if line.hasPrefix("```") { isCode.toggle() }
            if !isCode, line.hasPrefix("#") {
                all.append((line.drop { $0 == "#" }.trimmingCharacters(in: .whitespaces), ""))
            } else if !all.isEmpty {
                all[all.count - 1].text += line + "\n"
            }
            if line.hasPrefix("**"), let end = line.dropFirst(2).firstRange(of: "**") {
                leads.insert(line.dropFirst(2)[..<end.lowerBound].trimmingCharacters(in: [".", ":"]))
            }
        }
    }

    func contains(_ section: String) -> Bool { leads.contains(section) || all.contains { $0.heading == section } }

    func hasAnchor(_ anchor: String) -> Bool { all.contains { Self.anchor(of: $0.heading) == anchor } }

    /// As GitHub makes it: lower case, without punctuation, with hyphens for spaces.
    static func anchor(of heading: String) -> String {
        let kept = heading.lowercased().filter { $0.isLetter || $0.isNumber || " -_".contains($0) }
        return String(kept.map { $0 == " " ? "-" : $0 })
    }
}
