import ArgumentParser
import Settings

/// For the node's installer, which does not read the configuration.
struct WatchOptionsCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "watch-options", abstract: "Print the watchdog's options that follow from the configuration.",
        discussion: """
            EXAMPLES:
              chunkctl watch-options
            """, shouldDisplay: false)

    @OptionGroup var connection: ConnectionOptions

    func run() throws {
        let mirror = try connection.settings().mirror
        try Console.write(mirror.enabled ? "--mirror \(mirror.listen)" : "")
    }
}
