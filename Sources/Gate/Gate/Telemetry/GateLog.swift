import Glibc
import LinuxSystem

/// chunkgate's log: lines like those of the other programs, written to standard error by a thread of its own, so that a
/// blocked sink delays nothing.
final class GateLog: Sendable {
    /// The severity of a line.
    enum Level: String, Sendable { case info, warning, error }

    private struct Second {
        var number: Int64 = 0
        var lines = 0
        var leftOut = 0
    }

    /// Limit of waiting lines, of about 200 bytes each.
    private static let capacity = 1024
    /// Limit of lines per second, so that chunkd cannot fill the disk with them.
    private static let maxLinesPerSecond = 200
    private static let repeatMilliseconds: Int = 60_000
    private let second = Monitor(Second())
    /// By the message of a tolerated error: the time before which it is not logged again.
    private let quietUntil = Monitor<[String: Monotonic]>([:])
    private let sink: LogSink
    private let format: LogLineFormat

    init(_ format: GateOptions.LogFormat?, descriptor: Int32 = STDERR_FILENO) throws(SystemError) {
        let chosen: LogLineFormat = format.map { $0 == .json ? .json : .text } ?? .fitting(descriptor)
        self.format = chosen
        sink = try LogSink(descriptor: descriptor, capacity: Self.capacity) { count in
            Self.line(WallClock.nanoseconds, .warning, "log lines dropped", [("count", "\(count)")]).formatted(chosen)
        }
    }

    /// Queues a line. `fields` come out in the order given.
    func log(_ level: Level, _ message: String, _ fields: KeyValuePairs<String, String> = [:]) {
        let now: Int64 = WallClock.nanoseconds
        let number: Int64 = now / 1_000_000_000
        // Nil when the lines of this second are used up.
        let leftOut: Int? = second.withLock { second in
            if second.number != number { (second.number, second.lines) = (number, 0) }
            guard second.lines < Self.maxLinesPerSecond else {
                second.leftOut += 1
                return nil
            }
            second.lines += 1
            return exchange(&second.leftOut, with: 0)
        }
        guard let leftOut else { return }
        let more = leftOut > 0 ? [("leftOut", "\(leftOut) lines")] : []
        sink.write(Self.line(now, level, message, fields.map { ($0.key, $0.value) } + more).formatted(format))
    }

    /// Makes this the log of the process's tolerated errors.
    func bootstrap() { ToleratedErrors.report { self.tolerated($0, $1, now: .now) } }

    /// Logs each message once a minute. A failing disk causes an error per read, which would crowd out all other lines.
    func tolerated(_ message: String, _ error: any Error, now: Monotonic) {
        let isDue: Bool = quietUntil.withLock { times in
            if let end = times[message], now < end { return false }
            times[message] = now.adding(milliseconds: Self.repeatMilliseconds)
            return true
        }
        if isDue { log(.warning, message, ["error": "\(error)"]) }
    }

    /// Waits until all lines are written, at most a second.
    func flush() { sink.flush(milliseconds: 1000) }

    private static func line(
        _ time: Int64, _ level: Level, _ message: String, _ fields: [(key: String, value: String)]
    ) -> LogLine {
        LogLine(unixNanoseconds: time, level: level.rawValue, logger: "chunkgate", message: message, metadata: fields)
    }
}
