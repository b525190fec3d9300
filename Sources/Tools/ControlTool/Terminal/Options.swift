import ArgumentParser
import ChunkCore
import ControlAPI
import LinuxSystem
import OCISpec
import Settings

/// The options that every command has.
package struct CommonOptions: ParsableArguments {
    @OptionGroup package var connection: ConnectionOptions

    @Option(name: [.customShort("o"), .long], help: "Output format: table or json.")
    package var output = OutputFormat.table

    package init() {}

    /// The configuration, as chunkd reads it.
    package func settings() throws -> AgentSettings { try connection.settings() }
    package func client() throws -> ControlClient { try connection.client() }

}

/// The options that lead to chunkd.
package struct ConnectionOptions: ParsableArguments {
    @Option(help: ArgumentHelp("Configuration file (default: \(SettingsTable.defaultFile)).", valueName: "path"))
    package var config: String?

    @Option(help: ArgumentHelp("Control socket of chunkd (default: from the configuration).", valueName: "path"))
    package var socket: String?

    package init() {}

    /// The configuration, as chunkd reads it.
    package func settings() throws -> AgentSettings {
        var settings = try SettingsLoader(file: config, environment: Environment.all).load()
        if let socket, !socket.isEmpty { settings.controlSocket = socket }
        return settings
    }

    package func client() throws -> ControlClient { ControlClient(socketPath: try settings().controlSocket) }

    /// The reference of an image on this node, if `text` is its digest or the beginning of one. Any other text stays as
    /// it is.
    package func reference(_ text: String) async throws -> String {
        guard let prefix = DigestPrefix(text) else { return text }
        let found = try await client().images().images.filter { prefix.matches($0.manifestDigest) }
        guard found.count == 1, let name = found[0].references.first else {
            let names = found.prefix(8).map { "\($0.manifestDigest.short) (\($0.references.first ?? "-"))" }
            throw ToolError(
                found.count > 1 ? "conflict" : "notFound",
                found.count > 1
                    ? "\(text) matches several images: \(names.joined(separator: ", "))"
                    : "no image on this node has the digest \(text)",
                hint: "chunkctl images lists them")
        }
        let digest: Digest = found[0].manifestDigest
        // The Hub cannot be asked for a digest, and a branch may have moved.
        let references: [Reference] = found[0].references.compactMap { try? Reference($0) }
        let atCommit: Reference? = references.first(where: \.namesCommit)
        let chosen: Reference = try atCommit ?? Reference(name)
        return chosen.pinned(to: digest).description
    }
}
