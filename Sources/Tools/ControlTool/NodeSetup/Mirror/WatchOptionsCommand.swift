import ArgumentParser
import Glibc
import Settings

/// For the node's installer and chunkd-mirror.service, which do not read the configuration.
struct WatchOptionsCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "watch-options", abstract: "Print the watchdog's options that follow from the configuration.",
        discussion: """
            EXAMPLES:
              chunkctl watch-options
            """, shouldDisplay: false)

    @OptionGroup var connection: ConnectionOptions

    @Flag(help: "Print all options that a host needs.")
    var forHost = false

    func run() throws {
        let settings = try connection.settings()
        var options = settings.mirror.enabled ? ["--mirror \(settings.mirror.listen)"] : []
        options += ServicePort.all(settings).flatMap(\.addresses).map { "--reserve \($0)" }
        if forHost, !options.isEmpty {
            options.append("--only-mirror --agent-uid \(try Self.uid(of: settings.gate.agentUser))")
        }
        try Console.write(options.joined(separator: " "))
    }

    /// - Parameter user: a name, or `UID:GID`.
    private static func uid(of user: String) throws -> uid_t {
        guard let uid = uid_t(user.prefix { $0 != ":" }) ?? getpwnam(user)?.pointee.pw_uid else {
            throw ToolError("notFound", "the user \(user) of gate.agentUser does not exist")
        }
        return uid
    }
}
