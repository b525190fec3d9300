import ArgumentParser
import Settings

/// Suggests a command for a mistyped one.
enum CommandSuggestion {
    /// Names that other tools use, and our command for each.
    private static let synonyms = [
        "pull": "prefetch", "rmi": "image rm", "unmount": "umount", "status": "stat", "info": "stat", "ps": "images",
        "logs": "events", "prune": "gc", "convert": "image build", "push": "image build",
    ]

    /// Returns the error itself, or a clearer one if `arguments` name no command.
    static func clearer(_ error: any Error, _ arguments: [String]) -> any Error {
        guard Chunkctl.exitCode(for: error) == .validationFailure, let message = message(arguments) else {
            return error
        }
        return ValidationError(message)
    }

    /// The message for an unknown command; nil when the words name a command.
    static func message(_ arguments: [String]) -> String? {
        var command: any ParsableCommand.Type = Chunkctl.self
        var path = "chunkctl"
        for word in arguments {
            let below = command.configuration.subcommands
            guard !below.isEmpty, !word.hasPrefix("-"), word != "help" else { return nil }
            if let next = below.first(where: { names(of: $0).contains(word) }) {
                command = next
                path += " " + word
                continue
            }
            let missing = "there is no command \"\(path) \(word.prefix(40))\""
            guard let meant = meant(word, below, isTop: command == Chunkctl.self) else { return missing }
            return "\(missing). Did you mean \"\(path) \(meant)\"?"
        }
        return nil
    }

    private static func meant(_ word: String, _ commands: [any ParsableCommand.Type], isTop: Bool) -> String? {
        if isTop, let known = synonyms[word] { return known }
        for command in commands {
            let below = command.configuration.subcommands.flatMap(names)
            if below.contains(word), let group = names(of: command).first { return "\(group) \(word)" }
        }
        return Suggestion.nearest(to: word, among: commands.flatMap(names))
    }

    private static func names(of command: any ParsableCommand.Type) -> [String] {
        (command.configuration.commandName.map { [$0] } ?? []) + command.configuration.aliases
    }
}
