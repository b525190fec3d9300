import ArgumentParser
import OCISpec
import Settings

/// Suggests a command for a mistyped one.
enum CommandSuggestion {
    /// Names that other tools use, and our command for each.
    private static let synonyms = [
        "pull": "prefetch", "rmi": "image rm", "unmount": "umount", "status": "stat", "info": "stat", "ps": "images",
        "logs": "events", "prune": "gc", "convert": "image build", "push": "image build",
    ]

    /// Flags that have been removed, and what to do instead.
    private static let removedFlags: [(command: [String], flag: String, advice: String)] = [
        (["top"], "--once", "to print one sample, run chunkctl top | cat"),
        (["drain"], "--hydrate", "omit it, since drain completes the mounted images by default"),
        (["image", "build"], "--level", "omit it; blobs are compressed at zstd level 3"),
        (["doctor"], "--serve-node", "run chunkctl serve-node"),
    ]

    /// Returns the error itself, or a clearer one if `arguments` name no command, have a removed flag, or use the syntax
    /// of `hf download`.
    static func clearer(_ error: any Error, _ arguments: [String]) -> any Error {
        guard Chunkctl.exitCode(for: error) == .validationFailure else {
            // `image ls` and `image cat` take a stray pattern for the image.
            guard (error as? OCISpecError)?.code == .missingRegistry, let advice: String = patternAdvice(arguments)
            else { return error }
            return ValidationError(advice)
        }
        let advice: String? =
            message(arguments) ?? removalAdvice(arguments) ?? revisionAdvice(arguments) ?? patternAdvice(arguments)
        guard let advice else { return error }
        return ValidationError(advice)
    }

    private static func removalAdvice(_ arguments: [String]) -> String? {
        let removed = removedFlags.first { command, flag, _ in
            arguments.starts(with: command) && arguments.contains { $0 == flag || $0.hasPrefix(flag + "=") }
        }
        return removed.map { "\($0.flag) has been removed: \($0.advice)" }
    }

    private static func revisionAdvice(_ arguments: [String]) -> String? {
        let own: [String] = Array(arguments.prefix { $0 != "--" })
        guard let index: Int = own.firstIndex(where: { $0 == "--revision" || $0.hasPrefix("--revision=") }) else {
            return nil
        }
        let attached: String = String(own[index].dropFirst("--revision=".count))
        let revision: String = attached.isEmpty ? own.dropFirst(index + 1).first ?? "" : attached
        let references: [Reference] = own.compactMap { try? Reference($0) }
        let model: Reference? = references.first(where: { $0.originKind == .hub })
        let meant: Reference? = try? model?.at(.tag(revision))
        let example: String = meant?.description ?? "hf://ORG/MODEL@REVISION"
        return "there is no --revision; the revision is part of the reference: \(example)"
    }

    /// Nil unless the command is valid without the words that follow the value of `--include` or `--exclude`.
    private static func patternAdvice(_ arguments: [String]) -> String? {
        func isImage(_ word: String) -> Bool { (try? Reference(word)) != nil }
        var kept: [String] = []
        var advice: String?
        for word in arguments {
            let option: String = kept.dropLast().last ?? ""
            let isOptionOrPath: Bool = word.hasPrefix("-") || word.hasPrefix("/") || word.hasPrefix("./")
            guard option == "--include" || option == "--exclude", !isOptionOrPath, !isImage(word) else {
                kept.append(word)
                continue
            }
            let example: String = "\(option) '\(kept[kept.count - 1])' \(option) '\(word)'"
            if advice == nil { advice = "\(option) takes one pattern, in quotes; repeat it for more: \(example)" }
        }
        guard advice != nil, kept.contains(where: isImage), (try? Chunkctl.parseAsRoot(kept)) != nil else { return nil }
        return advice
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
