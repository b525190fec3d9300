import ControlTool
import Foundation
import Testing

/// Help is read on terminals of 80 columns, and its examples are copied.
@Suite(.timeLimit(.minutes(2))) struct HelpTests {
    /// A command of chunkctl, as `--experimental-dump-help` has it.
    private struct Command: Decodable {
        var commandName: String
        var discussion: String?
        var subcommands: [Command]?

        /// This command and those below it, each with the words that call it.
        func all(_ path: [String] = []) -> [(path: [String], discussion: String)] {
            let below = (subcommands ?? []).filter { $0.commandName != "help" }
            return [(path, discussion ?? "")] + below.flatMap { $0.all(path + [$0.commandName]) }
        }
    }

    @Test func everyHelpFits80ColumnsAndItsExamplesAreWhole() async throws {
        struct Dump: Decodable { var command: Command }
        let dump = try await ChunkctlRun.run("--experimental-dump-help")
        let commands = try JSONDecoder().decode(Dump.self, from: Data(dump.output.utf8)).command.all()
        #expect(commands.count > 35)
        for (path, discussion) in commands {
            let help = try await ChunkctlRun.run(path + ["--help"])
            #expect(help.status == 0 && help.output.split(separator: "\n").filter { $0.count > 80 } == [], "\(path)")
            // As a shell reads them.
            let joined = help.output.replacing(" \\\n    ", with: " ").split(separator: "\n")
            let examples = discussion.split(separator: "\n").filter { $0.hasPrefix("  ") }
            #expect(!examples.isEmpty && examples.filter { !joined.contains($0) } == [], "\(path)")
        }
    }

    @Test func wrongUsageFits80ColumnsToo() async throws {
        let run = try await ChunkctlRun.run("limits", "--nonsense")
        #expect(run.status == 2 && run.errors.contains("\n       [--"), "\(run.errors)")
        #expect(run.errors.split(separator: "\n").filter { $0.count > 80 } == [])
    }

    @Test func paragraphsAreFilledAndExamplesCanBeCopied() {
        let word = String(repeating: "w", count: 30)
        let text = HelpLayout.fit(
            """
            OVERVIEW: Do it.

            EXAMPLES:
              do it   # as it stands
              do \(word) \(word) | jq '.all the \(word)'

            \(word) \(word)
            and \(word) another.

            USAGE: do [--option <\(word)>] [--other <\(word)>] <it>

            OPTIONS:
              --option <value>        \(word) \(word)

            """)
        #expect(
            text == """
                OVERVIEW: Do it.

                EXAMPLES:
                  do it   # as it stands
                  do \(word) \(word) | jq \\
                    '.all the \(word)'

                \(word) \(word) and
                \(word) another.

                USAGE: do [--option <\(word)>]
                       [--other <\(word)>] <it>

                OPTIONS:
                  --option <value>        \(word)
                                          \(word)

                """)
        let script = "#compdef x\n" + String(repeating: "word ", count: 20)
        #expect(HelpLayout.fit(script) == script)
    }
}
