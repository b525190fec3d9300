/// Why the installer cannot do something, as a sentence for the operator.
package struct InstallError: Error, Equatable, CustomStringConvertible {
    package let description: String

    package init(_ description: String) { self.description = description }
}

extension String {
    /// Whether it is not empty, and has only ASCII letters, digits and these characters.
    func consists(ofLettersDigitsOr others: String) -> Bool {
        !isEmpty
            && utf8.allSatisfy { (48...57).contains($0) || (97...122).contains($0 | 32) || others.utf8.contains($0) }
    }

    package var lines: [String] {
        utf8.split(separator: UInt8(ascii: "\n"), omittingEmptySubsequences: false)
            .map { String(decoding: $0, as: UTF8.self) }
    }

    package var words: [String] { split(whereSeparator: \.isWhitespace).map(String.init) }

    var trimmed: String {
        var text = drop(while: \.isWhitespace)
        while text.last?.isWhitespace == true { text.removeLast() }
        return String(text)
    }

    /// The lines `NAME=VALUE`. The last of a name counts.
    package var assignments: [String: String] {
        var found: [String: String] = [:]
        for line in lines {
            guard let equals = line.firstIndex(of: "=") else { continue }
            found[String(line[..<equals])] = String(line[line.index(after: equals)...])
        }
        return found
    }

    /// FNV-1a.
    var fingerprint: String {
        String(utf8.reduce(0xCBF2_9CE4_8422_2325 as UInt64) { ($0 ^ UInt64($1)) &* 0x100_0000_01B3 }, radix: 16)
    }

    package var parentDirectory: String {
        "/" + split(separator: "/").dropLast().joined(separator: "/")
    }

    package var lastComponent: String { String(split(separator: "/").last ?? "") }
}

extension [String] {
    /// The value of a command line's last flag with one of these names: `--name VALUE`, `-name=VALUE` and so on.
    package func flag(_ names: String...) -> String? {
        var found: String?
        for (index, word) in enumerated() where word.hasPrefix("-") {
            let parts = word.drop { $0 == "-" }.split(separator: "=", maxSplits: 1, omittingEmptySubsequences: false)
            guard names.contains(String(parts[0])) else { continue }
            found = parts.count == 2 ? String(parts[1]) : dropFirst(index + 1).first
        }
        return found
    }
}
