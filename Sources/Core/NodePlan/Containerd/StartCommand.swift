/// The `ExecStart=` that wraps containerd's own. A drop-in can only replace a command, so it holds a copy, which is
/// checked before each start.
package enum StartCommand {
    /// The prefixes that mean the same for the wrapper: systemd.service(5), "Command lines".
    package static let prefixes = "-+!:"

    /// Drops the prefix `@` and the process name that it gives, if the program works the same under any name.
    static func withoutName(_ command: String) -> String {
        let prefix: Substring = command.prefix { $0 == "@" || prefixes.contains($0) }
        guard prefix.contains("@") else { return command }
        var rest: Substring = command.dropFirst(prefix.count)
        func takeWord() -> String {
            var quote: Character?
            let word: Substring = rest.prefix { character in
                if character == quote {
                    quote = nil
                } else if quote == nil, "\"'".contains(character) {
                    quote = character
                }
                return quote != nil || !character.isWhitespace
            }
            rest = rest.dropFirst(word.count).drop(while: \.isWhitespace)
            return String(word)
        }
        let (program, _) = (takeWord(), takeWord())
        let name: String = program.lastComponent.filter { !"\"'".contains($0) }
        guard name.hasPrefix("containerd") || ["sh", "bash", "dash"].contains(name) else { return command }
        return "\(String(prefix).filter { $0 != "@" })\(program) \(rest)".trimmed
    }

    /// The fallback is in the line itself, since all of HOST_DIR may be gone. systemd does not expand `$@` within a word.
    static func lines(wrapping command: String, _ paths: Paths) -> String {
        let (entry, prefix) = (paths.program("containerd-config"), command.prefix { prefixes.contains($0) })
        let script = [
            #"test -s \#(entry) && /bin/sh -n \#(entry) && exec /bin/sh \#(entry) run \#(paths.containerd) "$@""#,
            "echo \(entry) is missing or damaged: starting containerd without chunkd", "rm -rf \(Paths.applied)",
            #"exec "$@""#,
        ]
        return "ExecStart=\nExecStart=\(prefix)/bin/sh -c '\(script.joined(separator: "; "))' containerd "
            + command.dropFirst(prefix.count)
    }

    /// The text of `NodePlatform.commandDropIn`.
    static func dropIn(_ lines: String) -> String { "[Service]\n\(lines)\n" }

    /// What must happen before a start, so that it runs the unit's present command.
    package struct Update: Equatable, Sendable {
        /// To be written to `NodePlatform.commandDropIn`. The installer may be at work, so its own drop-in is not changed.
        package private(set) var dropIn: String?
        package private(set) var reloadsSystemd: Bool

        /// - Parameter read: returns the text of a file, if it exists.
        package init(_ unit: UnitText, _ paths: Paths, read: (String) -> String?) {
            let platform = NodePlatform.standard
            reloadsSystemd = read(Paths.due("systemd")) != nil
            guard let staged = read(platform.dropIn), let command = unit.last("ExecStart").map(StartCommand.withoutName)
            else { return }
            let wanted =
                (try? Launch.wrapping(unit)) == nil
                ? "ExecStart=\nExecStart=\(command)" : StartCommand.lines(wrapping: command, paths)
            let isCurrent = staged.hasSuffix(wanted + "\n") && !unit.overridesChunkd
            guard !isCurrent || read(platform.commandDropIn) != nil else { return }
            dropIn = StartCommand.dropIn(wanted)
            reloadsSystemd = true
        }
    }
}
