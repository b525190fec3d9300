import FetchScheduling
import LinuxSystem
import Settings

/// Decides how long reads wait through an outage.
enum OutageLimit {
    /// Nil when reads fail at `gate.deadline`.
    /// - Parameter hungTaskPanic: see `hungTaskPanic()`. A second reader of a page waits uninterruptibly, so the wait
    ///   has to end well before that time.
    static func outage(_ settings: AgentSettings, hungTaskPanic: Duration?) -> FetchLimits.Outage? {
        let deadline: Duration = min(settings.fetch.outageDeadline, hungTaskPanic.map { $0 * 3 / 4 } ?? .seconds(3600))
        guard deadline > settings.gate.deadline else { return nil }
        return FetchLimits.Outage(deadline: deadline, gateDeadline: settings.gate.deadline)
    }

    /// The time after which this kernel panics if a task has been blocked all along; nil when it does not.
    static func hungTaskPanic(directory: String = "/proc/sys/kernel") -> Duration? {
        func number(_ name: String) -> Int {
            let bytes: [UInt8] = (try? readProcFile(directory + "/" + name, limit: 64)) ?? []
            return Int(String(decoding: bytes.prefix { $0 != UInt8(ascii: "\n") }, as: UTF8.self)) ?? 0
        }
        let seconds: Int = number("hung_task_timeout_secs")
        return number("hung_task_panic") > 0 && seconds > 0 ? .seconds(seconds) : nil
    }
}
