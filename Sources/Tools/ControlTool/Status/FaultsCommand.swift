import ArgumentParser
import ChunkCore
import ControlAPI
import Glibc

struct FaultsCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "faults",
        abstract: "Show blocked readers and what they are waiting for.",
        discussion: """
            EXAMPLES:
              chunkctl faults
              chunkctl faults --watch
              chunkctl faults -o json | jq '.blocked[] | select(.blockedSeconds > 5)'

            BLOCKED is how long the reader has waited, FOR how long the request to SOURCE has taken, ASKED the sources \
            that have been tried for the chunk. COMMAND and CONTAINER require that chunkd can see the readers' /proc.
            """)

    @Flag(help: "Refresh every two seconds until interrupted.")
    var watch = false

    @OptionGroup var common: CommonOptions

    func run() async throws {
        let client = try common.client()
        try await Console.show(again: watch, as: common.output, client.faults) { FaultsText.text($0) }
    }
}

/// The output of `chunkctl faults` for people.
enum FaultsText {
    /// Number of characters shown of a container's id, as container engines do.
    private static let containerLength = 12

    static func text(_ reply: FaultsReply) -> String {
        guard !reply.blocked.isEmpty else { return "no reader is blocked" }
        let rows: [[String]] = reply.blocked.map { reader in
            let image: String = ImagesText.abbreviated(reader.image ?? reader.blob?.short ?? "-")
            return [
                reader.pid == 0 ? "-" : "\(reader.pid)", reader.command ?? "-",
                reader.container.map { String($0.prefix(containerLength)) } ?? "-",
                image, "\(reader.chunk)", Table.seconds(reader.blockedSeconds), Wording.words(reader.step),
                source(reader),
                reader.sourceSeconds.map(Table.seconds) ?? "-",
                reader.asked.isEmpty ? "-" : reader.asked.joined(separator: ", "),
            ]
        }
        let table = Table.render(
            header: ["PID", "COMMAND", "CONTAINER", "IMAGE", "CHUNK", "BLOCKED", "STEP", "SOURCE", "FOR", "ASKED"],
            rows: rows, right: [0, 4, 5, 8])
        return reply.isTruncated ? table + "\n\nlist truncated: these readers have waited longest" : table
    }

    private static func source(_ reader: BlockedReader) -> String {
        let first = reader.source ?? "-"
        let attempts = reader.attempts > 1 ? " (attempt \(reader.attempts))" : ""
        return first + attempts + (reader.secondSource.map { " and \($0)" } ?? "")
    }
}
