import ArgumentParser
import ControlAPI
import Glibc
import HTTPServing
import Settings

struct UICommand: AsyncParsableCommand {
    static let configuration: CommandConfiguration = CommandConfiguration(
        commandName: "ui",
        abstract: "Serve a read-only web page that shows the cluster.",
        discussion: """
            EXAMPLES:
              chunkctl ui
              chunkctl ui --port 8080 --idle-timeout 8h

            Listens on 127.0.0.1 and prints a URL with an access token. From another machine, forward the port with \
            kubectl port-forward or ssh -L. Runs until it is interrupted, its standard output is closed, or the page \
            has not been viewed for --idle-timeout.
            """)

    @Option(help: "Port to listen on; 0 picks a free one.")
    var port: UInt16 = 4714

    @Option(help: ArgumentHelp("Exit when the page has not been viewed for this long.", valueName: "duration"))
    var idleTimeout: String = "15m"

    @OptionGroup var connection: ConnectionOptions

    func validate() throws { _ = try idleLimit() }

    func run() async throws {
        let limit: Duration = try idleLimit()
        let client: ControlClient = try connection.client()
        _ = try await client.version()
        // 256 bits from the system's cryptographic generator.
        let token: String = (0..<64).map { _ in String(UInt8.random(in: 0..<16), radix: 16) }.joined()
        let site: UISite = UISite(token: token, client: client)
        let server: HTTPServer = try await site.listen(on: port)
        try Console.write("http://127.0.0.1:\(server.port)/#token=\(token)")
        Console.note(
            """
            Open this URL, and keep it private. Press Ctrl-C to stop. From another machine, first run one of:
              kubectl -n NAMESPACE port-forward POD \(server.port)
              ssh -N -L \(server.port):127.0.0.1:\(server.port) HOST
            """)
        // The end of a kubectl exec or ssh session without a terminal sends no signal.
        let watch: Task<Void, any Error> = Task {
            while !Task.isCancelled, !Self.isOutputClosed, site.idleTime < limit {
                try? await Task.sleep(for: .milliseconds(250))
            }
        }
        try await Interrupts.cancelling(watch)
        if site.idleTime >= limit { Console.note("chunkctl: exiting: the page was not viewed for \(idleTimeout)") }
        await server.stop()
    }

    private func idleLimit() throws -> Duration {
        guard let limit: Duration = SettingUnits.duration(idleTimeout), limit > .zero else {
            throw ValidationError("--idle-timeout: expected a duration such as 30m, found \"\(idleTimeout)\"")
        }
        return limit
    }

    private static var isOutputClosed: Bool {
        // With no events requested, poll(2) reports only errors and hangups.
        var output: pollfd = pollfd(fd: STDOUT_FILENO, events: 0, revents: 0)
        return poll(&output, 1, 0) > 0
    }
}
