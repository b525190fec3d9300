/// A defect of the kernel that could give readers wrong bytes. The numbers are those of the gate's counter.
package enum KernelDefect: UInt64, CaseIterable, Sendable {
    case shortReads = 1
    case failedReads = 2
    /// The kernel test could not run, so the kernel counts as defective.
    case untested = 3
    case skippedEvents = 4

    package init?(code: String) {
        guard let found = Self.allCases.first(where: { $0.code == code }) else { return nil }
        self = found
    }

    /// Its name in logs, JSON and metrics.
    package var code: String {
        switch self {
        case .shortReads: "short_reads"
        case .failedReads: "failed_reads"
        case .untested: "untested"
        case .skippedEvents: "skipped_events"
        }
    }

    package var summary: String {
        switch self {
        case .shortReads: "file-backed EROFS returns zeros after a short read (CVE-2026-31514)"
        case .failedReads: "file-backed EROFS reports a failed read as a success"
        case .untested: "file-backed EROFS could not be tested (see chunkgate's log)"
        case .skippedEvents: "fanotify can skip an event while another program removes its mark (CVE-2026-46150)"
        }
    }

    /// Kernels that have none of these defects, so that an upgrade does not trade one for another. Nil if no defect is
    /// known.
    package var fixedIn: String? {
        switch self {
        case .shortReads, .failedReads: "Linux 6.12.80, 6.18.30 or 7.0.7"
        case .untested: nil
        case .skippedEvents: "Linux 6.18.30 or 7.0.7"
        }
    }
}
