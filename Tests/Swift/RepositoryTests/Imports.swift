import Foundation

/// Reads what Package.swift allows each module to import, and what its files do import.
enum Imports {
    struct Target: Decodable {
        let name: String
        /// `regular`, `executable`, `system` or `test`.
        let type: String
        let path: String?
        /// SwiftPM's encoding: `{"byName": [NAME, …]}` or `{"product": [NAME, …]}`.
        let dependencies: [[String: [String?]]]

        var dependencyNames: Set<String> { Set(dependencies.compactMap { $0.values.first?.first ?? nil }) }
        var files: [String] { Repository.files(in: path ?? "Tests/Swift/\(name)", ending: [".swift"]) }
    }

    /// The package's targets, as SwiftPM evaluates the manifest.
    static let targets = Result { () throws -> [Target] in
        struct Manifest: Decodable { let targets: [Target] }
        // A scratch directory of its own, since the running `swift test` holds the lock of .build.
        let script =
            #"d=$(mktemp -d) && trap 'rm -rf "$d"' EXIT && swift package --scratch-path "$d" dump-package 2>/dev/null"#
        let dump = try Repository.run(["sh", "-c", script])
        return try JSONDecoder().decode(Manifest.self, from: Data(dump.said.utf8)).targets
    }

    /// Imports in `text` that are not in `allowed`.
    static func forbidden(in text: String, allowed: Set<String>, file: String) -> [Finding] {
        imports(of: text).filter { !allowed.contains($0.module) }
            .map { Finding(file: file, line: $0.line, what: "may not import \($0.module)") }
    }

    /// Modules imported by a Swift source text, with the line of each: `import X`, `package import X`,
    /// `@preconcurrency import struct X.Y`.
    static func imports(of text: String) -> [(module: String, line: Int)] {
        var found: [(module: String, line: Int)] = []
        for (number, line) in text.split(separator: "\n", omittingEmptySubsequences: false).enumerated() {
            guard Tidiness.mentions(["import"], in: String(line)) else { continue }
            var words = line.split(whereSeparator: { $0 == " " || $0 == "\t" }).map(String.init)
            while let first = words.first,
                first.hasPrefix("@") || ["package", "public", "internal", "private", "fileprivate"].contains(first)
            { words.removeFirst() }
            guard words.first == "import", words.count > 1 else { continue }
            words.removeFirst()
            if ["struct", "class", "enum", "protocol", "func", "typealias", "let", "var"].contains(words[0]),
                words.count > 1
            {
                words.removeFirst()
            }
            // Anything else is a line of another language in a string.
            guard words.count == 1, words[0].allSatisfy({ $0.isLetter || $0.isNumber || $0 == "_" || $0 == "." }) else {
                continue
            }
            found.append((String(words[0].prefix { $0 != "." }), number + 1))
        }
        return found
    }

    /// Names that make a pure module depend on the world without an import: clocks, chance, concurrency.
    static func impurities(in text: String, file: String) -> [Finding] {
        let words = [
            "ContinuousClock", "SuspendingClock", "SystemRandomNumberGenerator", "async", "await", "Task",
            "DispatchQueue", "Date",
        ]
        var found: [Finding] = []
        for (number, line) in text.split(separator: "\n", omittingEmptySubsequences: false).enumerated() {
            let code = Tidiness.withoutCommentOrStrings(line)
            let tokens = code.split { !($0.isLetter || $0.isNumber || $0 == "_") }.map(String.init)
            for word in words where tokens.contains(word) {
                found.append(Finding(file: file, line: number + 1, what: "a pure module uses \(word)"))
            }
        }
        return found
    }
}
