import ArgumentParser
import ControlAPI
import Glibc
import LinuxSystem
import Synchronization

/// The format in which results are printed.
package enum OutputFormat: String, ExpressibleByArgument, CaseIterable {
    case table, json
}

/// Standard output and error of a command. Progress and hints go to standard error, results to standard output.
package enum Console {
    /// Prints a result: JSON as documented, with `apiVersion`, or the table that `text` makes from it.
    package static func show(_ value: some Encodable, as format: OutputFormat, text: () -> String) throws {
        switch format {
        case .json: try write(String(decoding: try ControlJSON.encode(Versioned(value), pretty: true), as: UTF8.self))
        case .table: try writeLine(hasColour ? Table.coloured(safe(text())) : safe(text()))
        }
    }

    /// Shows one answer. If `again` is set, shows a new one every two seconds until the command is interrupted.
    @discardableResult
    package static func show<Reply: Encodable>(
        again: Bool, as format: OutputFormat, _ ask: () async throws -> Reply, text: (Reply) -> String
    ) async throws -> Reply {
        while true {
            let reply = try await ask()
            if again, format == .table { clear() }
            try show(reply, as: format) { text(reply) }
            guard again else { return reply }
            try await Task.sleep(for: .seconds(2))
        }
    }

    /// Prints a line of a result. A closed pipe (`chunkctl … | head`) is no error, since its reader wants no more.
    package static func write(_ text: String) throws(ToolError) { try writeLine(safe(text)) }

    private static func writeLine(_ text: String) throws(ToolError) {
        guard let code = StandardStreams.write(text + "\n", to: STDOUT_FILENO), code != EPIPE else { return }
        throw ToolError(SystemError(code, "write", "standard output"))
    }

    /// Further lines of a message of chunkctl are indented, so that none can pass for a message of its own.
    package static func note(_ text: String) {
        let lines: [Substring] = safe(text).unicodeScalars.split(separator: "\n", omittingEmptySubsequences: false)
            .map { Substring($0) }
        put(lines.joined(separator: text.hasPrefix("chunkctl: ") ? "\n  " : "\n") + "\n", to: STDERR_FILENO)
    }

    /// Results and notes pass through here, since any of them may quote an image, a server or a user.
    private static func safe(_ text: String) -> String { TerminalText.escaped(text, keeping: ["\n", "\t"]) }

    /// Starts over at the top of a terminal's screen: CSI H, CSI J.
    package static func clear() {
        if isTerminal(STDOUT_FILENO) { put("\u{1B}[H\u{1B}[J", to: STDOUT_FILENO) }
    }

    package static func isTerminal(_ descriptor: Int32) -> Bool { isatty(descriptor) == 1 }

    /// Whether standard output is a terminal with colours, and the user allows them (no-color.org).
    private static var hasColour: Bool {
        let environment = Environment.all
        return isTerminal(STDOUT_FILENO) && (environment["NO_COLOR"] ?? "").isEmpty && environment["TERM"] != "dumb"
    }

    /// Number of columns of the terminal; 80 when it is unknown.
    static func columns(_ descriptor: Int32) -> Int {
        var size = winsize()
        return ioctl(descriptor, UInt(TIOCGWINSZ), &size) == 0 && size.ws_col > 0 ? Int(size.ws_col) : 80
    }

    /// Writes text that is no result, so errors do not matter.
    package static func put(_ text: String, to descriptor: Int32) { StandardStreams.write(text, to: descriptor) }
}

/// Shows the progress of a command: on a terminal one line that is redrawn, elsewhere a new line every few seconds.
package final class ProgressLine: Sendable {
    private struct State {
        var last: ContinuousClock.Instant?
        var drawn = false
        var meter = ProgressMeter()
        var isRetrying: Bool = false
    }

    private let state = Mutex(State())
    private let terminal = Console.isTerminal(STDERR_FILENO)
    private let enabled: Bool
    private let begun = ContinuousClock.now

    /// With `-o json`, progress is shown only on a terminal, since otherwise a program reads the output.
    package init(_ format: OutputFormat) { enabled = format == .table || Console.isTerminal(STDERR_FILENO) }

    /// `part` names the subject of the report when one command does several things.
    package func show(_ report: ProgressReport, of part: String? = nil) {
        guard enabled else { return }
        let wasRetrying: Bool = state.withLock { exchange(&$0.isRetrying, with: report.retryReason != nil) }
        if !wasRetrying, let reason = report.retryReason { warn("retrying the download: \(reason)") }
        let interval: Duration = terminal ? .milliseconds(100) : .seconds(5)
        let now = ContinuousClock.now
        state.withLock { state in
            if let last = state.last, now - last < interval { return }
            state.last = now
            state.drawn = terminal
            let line = state.meter.line(report, now: now - begun)
            let text = Table.plain(part.map { "\($0): \(line)" } ?? line)
            guard terminal else { return Console.note(text) }
            // A line wider than the terminal would continue on the next one, which is not redrawn. CSI K clears the
            // rest of a longer earlier line.
            Console.put("\r\(text.prefix(Console.columns(STDERR_FILENO) - 1))\u{1B}[K", to: STDERR_FILENO)
        }
    }

    /// Prints a line that stays above the progress line.
    func warn(_ text: String) {
        guard enabled else { return }
        end()
        Console.note(Table.plain("chunkctl: warning: \(text)"))
    }

    /// Clears the progress line.
    package func end() {
        state.withLock { state in
            if state.drawn { Console.put("\r\u{1B}[K", to: STDERR_FILENO) }
            state.drawn = false
        }
    }
}
