import AgentTelemetry
import ControlAPI
import Glibc
import LinuxSystem

/// Makes events of the losses that the installer has repaired: docs/internals/formats/node.md, "Reconciliation".
enum LossReports {
    private static let maxBytes: Int = 32 << 10
    private static let maxReports: Int = 16

    /// Blocking. Each report is announced once.
    static func announce(from directory: String, to events: EventLog) {
        let path: String = directory + "/losses"
        let taken: String = path + ".read"
        guard Directory.exists(path) else { return }
        let bytes: [UInt8]? = tolerating("cannot read the installer's reports of losses") {
            try retrying("rename", path) { rename(path, taken) }
            defer { unlink(taken) }
            return try File(path: taken, flags: O_RDONLY | O_NONBLOCK).contents(limit: maxBytes)
        }
        for line in String(decoding: bytes ?? [], as: UTF8.self).split(separator: "\n").suffix(maxReports) {
            let subject: Substring = line.prefix { $0 != "\t" }
            events.note(.stateLost, String(subject), String(line[subject.endIndex...].dropFirst()))
        }
    }
}
