import LinuxSystem

/// The supervisor's count of tolerated errors, in a memory file, which the worker reads without waiting for it.
struct SupervisorErrors: Sendable {
    static let name: String = "errors"

    /// Nil under a supervisor of an earlier release.
    let file: File?

    var count: UInt64 {
        let bytes = tolerating("cannot read the supervisor's error count") { try file?.bytes(at: 0, count: 8) }
        return (bytes ?? []).reversed().reduce(0) { $0 << 8 | UInt64($1) }
    }

    func publish(_ count: UInt64) {
        guard count > 0 else { return }
        tolerating("keeper: cannot publish its error count") {
            try file?.writeAll(withUnsafeBytes(of: count.littleEndian) { Array($0) }, at: 0)
        }
    }
}
