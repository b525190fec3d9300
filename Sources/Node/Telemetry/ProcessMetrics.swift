import Glibc
import LinuxSystem

/// The metrics of every process. Memory is read from /proc/self (proc(5)).
package enum ProcessMetrics {
    /// Resident memory in bytes; 0 when /proc cannot be read.
    package static func residentBytes() -> UInt64 {
        guard let bytes = try? readProcFile("/proc/self/statm", limit: 4096) else { return 0 }
        let fields = String(decoding: bytes, as: UTF8.self).split(separator: " ")
        return fields.count > 1 ? (UInt64(fields[1]) ?? 0) * UInt64(getpagesize()) : 0
    }

    /// Declares the process's own metrics, which are updated at each scrape.
    /// - Returns: the counters of tolerated errors, in which the caller mirrors those of `otherPrograms`.
    @discardableResult
    package static func declare(in registry: MetricsRegistry, otherPrograms: [String] = []) -> MetricFamily<Counter> {
        let memory = registry.gauge("process_resident_memory_bytes", "Resident memory size in bytes.")
        let errors = registry.counters(
            "chunkd_tolerated_errors_total", "Failed steps after which a program continued. Its log names them.",
            labels: [MetricLabel("program", values: ["chunkd"] + otherPrograms)])
        registry.onCollect {
            memory.set(residentBytes())
            errors["chunkd"].mirror(total: ToleratedErrors.count)
        }
        return errors
    }
}
