/// A pattern for repositories in settings: `HOST[:PORT]/REPOSITORY`, `hf://ORG/MODEL`, or the beginning of such a name
/// and `*`.
///
/// A pattern that matches no repository is refused, since it would protect nothing in a list of images that must not be
/// shared. Value type, safe on any thread.
package struct RepositoryPattern: Hashable, Sendable {
    private let text: String
    private let isPrefix: Bool
    /// Whether `text` is a repository without its registry, and matches in every registry. Only `covering` sets it.
    private var isInAnyRegistry: Bool = false

    /// Docker Hub's name in patterns, and the other names that references may use for it.
    private static let dockerHub: String = DockerHub.name + "/"
    private static let otherNames: [String] = DockerHub.aliases.dropFirst().map { $0 + "/" }
    /// Endings that complete the beginning of a name: within the repository, the host or the port. With one of them
    /// every valid beginning is a valid name.
    private static let ends = ["a/a", "a.a/a/a", "/a/a", "1/a/a"]

    /// Parses a pattern; nil when no repository's name can match it.
    package init?(_ pattern: some StringProtocol) {
        isPrefix = pattern.hasSuffix("*")
        let given: String = isPrefix ? String(pattern.dropLast()) : String(pattern)
        let ignoresCase: Bool = given.hasPrefix(HubName.scheme)
        text = ignoresCase ? given.lowercased() : given
        let ends: [String] = ignoresCase ? ["a"] : Self.ends
        let names = isPrefix ? ends.map { [text] in text + $0 } : [text]
        guard names.contains(where: Self.isName) else { return nil }
    }

    /// Whether the pattern matches a repository's name, `HOST[:PORT]/REPOSITORY`.
    package func matches(_ name: String) -> Bool {
        let full: String = Self.normalForm(name)
        let name: String = isInAnyRegistry ? String(full.drop { $0 != "/" }.drop { $0 == "/" }) : full
        return isPrefix ? name.utf8.starts(with: text.utf8) : name == text
    }

    private static func normalForm(_ name: String) -> String {
        // Another spelling of a Hub repository must not escape a pattern.
        if name.hasPrefix(HubName.scheme) { return name.lowercased() }
        guard let other = otherNames.first(where: { name.hasPrefix($0) }) else { return name }
        return dockerHub + name.dropFirst(other.count)
    }

    /// Whether the text is the name of a repository exactly as a reference has it.
    private static func isName(_ text: String) -> Bool {
        guard let reference = try? Reference(text), reference.name == text, normalForm(text) == text else {
            return false
        }
        // Docker Hub has no repository of one word: its own images are in `library`.
        return !text.hasPrefix(dockerHub) || reference.repository.contains("/")
    }

    /// The repositories that it matches, for messages.
    package var meaning: String {
        text.isEmpty ? "all repositories" : text + (isPrefix ? "*" : "") + (isInAnyRegistry ? " in any registry" : "")
    }

    private init(unchecked pattern: String, isInAnyRegistry: Bool = false) {
        isPrefix = pattern.hasSuffix("*")
        text = isPrefix ? String(pattern.dropLast()) : pattern
        self.isInAnyRegistry = isInAnyRegistry
    }

    /// Patterns for all that a text which matches nothing may have meant; never empty. When in doubt they match more,
    /// up to every repository.
    package static func covering(_ pattern: some StringProtocol) -> [RepositoryPattern] {
        let everything: [RepositoryPattern] = [RepositoryPattern(unchecked: "*")]
        // A star in the middle covers all that begins in the same way.
        let head: String = pattern.firstIndex(of: "*").map { String(pattern[...$0]) } ?? String(pattern)
        let guess: Guess = Guess(head)
        guard !pattern.contains(";"), RepositoryPattern(guess.full) != nil else { return everything }
        func spellings(_ name: String) -> [String] {
            guess.isTree && !name.hasSuffix("*") ? [name, name + "/*"] : [name]
        }
        var result: [RepositoryPattern] = spellings(guess.full).map { RepositoryPattern(unchecked: $0) }
        // `docker.io/team` may be a namespace as well as an official image.
        if guess.full.hasPrefix(dockerHub + "library/"), !guess.full.hasSuffix("*"), !head.contains("library/") {
            result.append(RepositoryPattern(unchecked: guess.full.replacing("library/", with: "") + "/*"))
        }
        if let path = guess.pathWithoutRegistry {
            result += spellings(path).map { RepositoryPattern(unchecked: $0, isInAnyRegistry: true) }
            // It may also be the beginning of a registry's name.
            if !path.contains("/"), let registries = RepositoryPattern(path) { result.append(registries) }
        }
        return result.contains { $0.text.isEmpty } ? everything : result
    }

    /// A correct form of a pattern that matches nothing; nil when that cannot be guessed.
    package static func correction(of pattern: some StringProtocol) -> String? {
        let guess: Guess = Guess(pattern)
        let text: String = guess.full
        guard RepositoryPattern(text) != nil else { return nil }
        return guess.isTree && !text.hasSuffix("*") ? "\(text), and \(text)/* for those below it" : text
    }

    /// A pattern as docker would read it, without scheme, tag and digest.
    private struct Guess {
        let full: String
        /// Nil when the pattern names a registry.
        let pathWithoutRegistry: String?
        /// Whether it ended in a slash.
        let isTree: Bool

        init(_ pattern: some StringProtocol) {
            var text = pattern.hasPrefix(BucketName.scheme) ? String(pattern) : pattern.lowercased()
            if text.hasPrefix(HubName.scheme) || text.hasPrefix(BucketName.scheme) {
                let name: Substring = text.prefix { $0 != "@" && $0 != "?" }
                (isTree, pathWithoutRegistry) = (name.hasSuffix("/"), nil)
                full = String(name.dropLast(isTree ? 1 : 0))
                return
            }
            if let scheme = text.firstRange(of: "://") { text.removeSubrange(..<scheme.upperBound) }
            if let digest = text.firstIndex(of: "@") { text.removeSubrange(digest...) }
            if let slash = text.lastIndex(of: "/") {
                if let tag = text[slash...].firstIndex(of: ":") { text.removeSubrange(tag...) }
            } else if let tag = text.firstIndex(of: ":"), text[..<tag] != "localhost",
                !text[..<tag].contains(where: { $0 == "." || $0 == "[" })
            {
                // `nginx:1` is an image and its tag, but `registry:5000` is a host.
                if (Int(text[tag...].dropFirst()) ?? 0) < 80 { text.removeSubrange(tag...) }
            }
            while text.hasSuffix("**") { text.removeLast() }
            isTree = text.hasSuffix("/")
            while text.hasSuffix("/") { text.removeLast() }
            let host = text.prefix { $0 != "/" }
            let isHost = host.contains(".") || host.contains(":") || host == "localhost"
            pathWithoutRegistry = isHost ? nil : text
            // Docker reads a name without a registry in this way.
            if !isHost { text = dockerHub + text } else if host == text, !text.hasSuffix("*") { text += "/*" }
            text = normalForm(text)
            if text.hasPrefix(dockerHub), !text.hasSuffix("*"), !text.dropFirst(dockerHub.count).contains("/") {
                text = dockerHub + "library/" + text.dropFirst(dockerHub.count)
            }
            full = text
        }
    }
}
