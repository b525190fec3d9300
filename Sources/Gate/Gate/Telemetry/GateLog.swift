import Glibc
import LinuxSystem

/// chunkgate's log: lines like those of the other programs, written to standard error by a thread of its own, so that a
/// blocked sink delays nothing.
package final class GateLog: Sendable {
    /// The severity of a line.
    package enum Level: String, Sendable { case info, warning, error }

    private struct Second {
        var number = 0
        var lines = 0
        var leftOut = 0
    }

    /// Limit of waiting lines, of about 200 bytes each.
    private static let capacity = 1024
    /// Limit of lines per second, so that chunkd cannot fill the disk with them.
    private static let maxLinesPerSecond = 200
    private let second = Monitor(Second())
    private let sink: LogSink
    private let format: LogLineFormat

    package init(_ format: GateOptions.LogFormat?, descriptor: Int32 = STDERR_FILENO) throws(SystemError) {
        let chosen: LogLineFormat = format.map { $0 == .json ? .json : .text } ?? .fitting(descriptor)
        self.format = chosen
        sink = try LogSink(descriptor: descriptor, capacity: Self.capacity) { count in
            Self.line(Self.now, .warning, "log lines dropped", [("count", "\(count)")]).formatted(chosen)
        }
    }

    /// Queues a line. `fields` come out in the order given.
    package func log(_ level: Level, _ message: String, _ fields: KeyValuePairs<String, String> = [:]) {
        let now = Self.now
        // Nil when the lines of this second are used up.
        let leftOut: Int? = second.withLock { second in
            if second.number != now.tv_sec { (second.number, second.lines) = (now.tv_sec, 0) }
            guard second.lines < Self.maxLinesPerSecond else {
                second.leftOut += 1
                return nil
            }
            second.lines += 1
            defer { second.leftOut = 0 }
            return second.leftOut
        }
        guard let leftOut else { return }
        let more = leftOut > 0 ? [("leftOut", "\(leftOut) lines")] : []
        sink.write(Self.line(now, level, message, fields.map { ($0.key, $0.value) } + more).formatted(format))
    }

    /// Waits until all lines are written, at most a second.
    package func flush() { sink.flush(milliseconds: 1000) }

    private static var now: timespec {
        var time = timespec()
        clock_gettime(CLOCK_REALTIME, &time)
        return time
    }

    private static func line(
        _ time: timespec, _ level: Level, _ message: String, _ fields: [(key: String, value: String)]
    ) -> LogLine {
        LogLine(
            unixNanoseconds: Int64(time.tv_sec) * 1_000_000_000 + Int64(time.tv_nsec), level: level.rawValue,
            logger: "chunkgate", message: message, metadata: fields)
    }
}
