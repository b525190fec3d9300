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
            // ArgumentParser does not wrap the usage line.
            let lines = help.output.split(separator: "\n").filter { !$0.hasPrefix("USAGE: ") }
            #expect(help.status == 0 && lines.filter { $0.count > 80 } == [], "\(path)")
            let examples = discussion.split(separator: "\n").filter { $0.hasPrefix("  ") }
            #expect(!examples.isEmpty && examples.filter { !lines.contains($0) } == [], "\(path)")
        }
    }

    @Test(arguments: [
        "gate-options", "snapshot-options", "mirror derive", "layers report", "docker plugin", "docker upgrade",
    ])
    func commandsForUnitsAreNotListed(command: String) async throws {
        let words = command.split(separator: " ").map(String.init)
        let list = try await ChunkctlRun.run(words.dropLast() + ["--help"]).output
        #expect(list.contains("SUBCOMMANDS:") && !list.contains("\n  \(words[words.count - 1]) "), "\(list)")
        let help: String = try await ChunkctlRun.run(words + ["--help"]).output
        #expect(help.contains("USAGE: chunkctl \(command) ") || help.contains("USAGE: chunkctl \(command)\n"))
    }

    @Test(arguments: [
        ("top --once", "chunkctl top | cat"), ("drain --hydrate", "by default"),
        ("image build /tmp oci:/x --level 9", "level 3"), ("image build --level=9 /tmp oci:/x", "level 3"),
        ("doctor --serve-node /host", "chunkctl serve-node"),
    ])
    func aRemovedFlagSaysWhatToDo(command: String, advice: String) async throws {
        let run = try await ChunkctlRun.run(command.split(separator: " ").map(String.init))
        #expect(run.status == 2 && run.errors.contains("has been removed: "), "\(run.errors)")
        #expect(run.errors.contains(advice), "\(run.errors)")
    }
}
