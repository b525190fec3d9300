import OCISpec
import RegistryClient

/// Container settings that replace those of the source's config (OCI image-spec `config.md`). A nil setting, or a
/// variable or label that is not listed, keeps the source's value.
package struct ConfigChanges: Equatable, Sendable {
    /// The program and its first arguments; empty for none. If it is set without `command`, the source's command is
    /// dropped, as in a Dockerfile.
    package var entrypoint: [String]?
    /// Arguments of the entrypoint, or the program and its arguments; empty for none.
    package var command: [String]?
    package var environment: [String: String] = [:]
    package var labels: [String: String] = [:]
    package var workingDirectory: String?
    /// `USER[:GROUP]`, names or numbers.
    package var user: String?

    package init() {}

    /// Parses a command from an option's value: a JSON array of words, one word, or an empty text for no command. Text
    /// with several words is refused, since shells split text in different ways.
    package static func words(_ text: String) throws(ImageBuildError) -> [String] {
        if text.isEmpty { return [] }
        if text.hasPrefix("[") {
            return try ImageBuildError.wrapping(
                .invalidArgument, "\(OCISpecError.quote(text)): expected a JSON array of strings"
            ) { try OCIJSON.decode([String].self, from: Array(text.utf8)) }
        }
        guard !text.contains(where: \.isWhitespace) else {
            let words = text.split(whereSeparator: \.isWhitespace).map { "\"\($0)\"" }.joined(separator: ",")
            throw ImageBuildError(
                .invalidArgument,
                "\(OCISpecError.quote(text)): several words must be a JSON array, such as '[\(words)]'")
        }
        return [text]
    }

    /// `NAME=VALUE` as name and value.
    package static func pair(_ text: String) throws(ImageBuildError) -> (name: String, value: String) {
        guard let equals = text.firstIndex(of: "="), equals > text.startIndex else {
            throw ImageBuildError(.invalidArgument, "\(OCISpecError.quote(text)): expected NAME=VALUE")
        }
        return (String(text[..<equals]), String(text[text.index(after: equals)...]))
    }

    /// Throws for settings with which no runtime would start a container.
    package func check() throws(ImageBuildError) {
        if let workingDirectory, !workingDirectory.hasPrefix("/") {
            throw ImageBuildError(
                .invalidArgument,
                "working directory \(OCISpecError.quote(workingDirectory)): expected an absolute path")
        }
        if let user {
            let parts = user.split(separator: ":", omittingEmptySubsequences: false)
            guard parts.count <= 2, !parts.contains(where: \.isEmpty), !user.contains(where: \.isWhitespace) else {
                throw ImageBuildError(
                    .invalidArgument, "user \(OCISpecError.quote(user)): expected USER or USER:GROUP")
            }
        }
    }
}

extension ImageConfig {
    /// Writes the changes into the member `config`. Existing variables keep their order; new ones follow, sorted by
    /// name.
    mutating func apply(_ changes: ConfigChanges) {
        guard changes != ConfigChanges() else { return }
        var members: [String: JSONValue] = [:]
        if case .object(let found) = runtime { members = found }
        func words(_ words: [String]) -> JSONValue? { words.isEmpty ? nil : .array(words.map { .string($0) }) }
        if let entrypoint = changes.entrypoint {
            members["Entrypoint"] = words(entrypoint)
            members["Cmd"] = nil
        }
        if let command = changes.command { members["Cmd"] = words(command) }
        if let directory = changes.workingDirectory { members["WorkingDir"] = .string(directory) }
        if let user = changes.user { members["User"] = .string(user) }
        if !changes.environment.isEmpty {
            var new = changes.environment
            var variables = (members["Env"]?.strings ?? []).compactMap { variable in
                let name = String(variable.prefix { $0 != "=" })
                guard changes.environment[name] != nil else { return variable }
                return new.removeValue(forKey: name).map { "\(name)=\($0)" }
            }
            variables += new.sorted { $0.key < $1.key }.map { "\($0.key)=\($0.value)" }
            members["Env"] = words(variables)
        }
        if !changes.labels.isEmpty {
            var labels: [String: JSONValue] = [:]
            if case .object(let found) = members["Labels"] { labels = found }
            for (name, value) in changes.labels { labels[name] = .string(value) }
            members["Labels"] = .object(labels)
        }
        runtime = .object(members)
    }
}
