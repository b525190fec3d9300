import CLinux
import FetchScheduling
import Glibc
import LinuxSystem
import Synchronization

/// Runs the node's `YieldRule` with a clock and the kernel's counters. Thread-safe.
package final class OptionalWork: Sendable {
    private static let pollInterval: Duration = YieldRule.interval / 4
    /// Limit of the bytes of /proc/stat, which lists every CPU and interrupt.
    private static let maxStatSize: Int = 4 << 20

    private let rule: Mutex<YieldRule>
    private let usage: @Sendable () -> YieldRule.Usage?
    private let now: @Sendable () -> Duration

    package init(
        processors: Int = Processors.usable,
        now: @escaping @Sendable () -> Duration = { .nanoseconds(Monotonic.now.nanoseconds) },
        usage: @escaping @Sendable () -> YieldRule.Usage? = OptionalWork.measure
    ) {
        rule = Mutex(YieldRule(processors: processors))
        self.now = now
        self.usage = usage
    }

    package func noteAwaitedWork() { rule.withLock { $0.noteAwaitedWork(now: now()) } }

    package var mustWait: Bool { rule.withLock { $0.holdsBack(now: now(), usage: usage) } }

    /// Returns when optional work may begin, or `isNeeded` says that it is no longer optional.
    package func waitForTurn(unless isNeeded: () -> Bool = { false }) async throws {
        while mustWait, !isNeeded() { try await Task.sleep(for: Self.pollInterval) }
    }

    package static func measure() -> YieldRule.Usage? {
        var own = timespec()
        guard clock_gettime(CLOCK_PROCESS_CPUTIME_ID, &own) == 0,
            let stat = try? readProcFile("/proc/stat", limit: maxStatSize), let idle = idleTime(stat: stat)
        else { return nil }
        return YieldRule.Usage(idle: idle, own: .seconds(own.tv_sec) + .nanoseconds(own.tv_nsec))
    }

    /// The sum of `idle` and `iowait` in the first line, which counts hundredths of a second (proc_stat(5)).
    static func idleTime(stat: [UInt8]) -> Duration? {
        let fields = String(decoding: stat.prefix { $0 != UInt8(ascii: "\n") }, as: UTF8.self).split(separator: " ")
        guard fields.count > 5, fields[0] == "cpu", let idle = UInt64(fields[4]), let ioWait = UInt64(fields[5]) else {
            return nil
        }
        return .milliseconds(idle) * 10 + .milliseconds(ioWait) * 10
    }
}
