import Glibc

/// The CPUs that this process may use. Thread pools for per-byte work are sized by it.
package enum Processors {
    /// The least of the online CPUs, the affinity mask, and the CPU quotas of the process's cgroup and its ancestors,
    /// rounded up. At least 1. It is read once, so a later change takes effect at the next start.
    package static let usable: Int = count(online: sysconf(Int32(_SC_NPROCESSORS_ONLN))) { path in
        (try? readProcFile(path, limit: maxFileSize)).map { String(decoding: $0, as: UTF8.self) }
    }

    /// Limit of each file that is read, in bytes.
    private static let maxFileSize: Int = 64 << 10
    /// Limit of the cgroup levels that are examined, counted from the root.
    private static let maxDepth: Int = 32

    /// `read` returns the text of a file. A file that is missing or malformed sets no limit.
    package static func count(online: Int, read: (String) -> String?) -> Int {
        let allowed: Int? = read("/proc/self/status").flatMap(affinity(status:))
        let limits: [Int] = lines(read("/proc/self/cgroup") ?? "").flatMap { quotas(membership: $0, read: read) }
        return max(1, limits.reduce(min(online, allowed ?? online), min))
    }

    private static func lines(_ text: String) -> [Substring] { text.split(separator: "\n") }

    /// The number of bits in `Cpus_allowed`, a hexadecimal mask with commas (proc_pid_status(5)).
    private static func affinity(status: String) -> Int? {
        let name: String = "Cpus_allowed:"
        guard let line: Substring = lines(status).first(where: { $0.hasPrefix(name) }) else { return nil }
        let count: Int = line.dropFirst(name.count).reduce(0) { $0 + ($1.hexDigitValue?.nonzeroBitCount ?? 0) }
        return count > 0 ? count : nil
    }

    /// The quotas along one `ID:CONTROLLERS:PATH` line of /proc/self/cgroup (cgroups(7)). In a container, the root of
    /// the mount is the container's own cgroup, and the deeper directories may not exist.
    private static func quotas(membership: Substring, read: (String) -> String?) -> [Int] {
        let fields: [Substring] = membership.split(separator: ":", maxSplits: 2, omittingEmptySubsequences: false)
        guard fields.count == 3 else { return [] }
        let isUnified: Bool = fields[1].isEmpty
        guard isUnified || fields[1].split(separator: ",").contains("cpu") else { return [] }
        let names: [Substring] = Array(fields[2].split(separator: "/").prefix { $0 != ".." }.prefix(maxDepth))
        let files: [String] = isUnified ? ["cpu.max"] : ["cpu.cfs_quota_us", "cpu.cfs_period_us"]
        return (0...names.count).compactMap { depth in
            let directory: String =
                (isUnified ? "/sys/fs/cgroup/" : "/sys/fs/cgroup/cpu/") + names[..<depth].map { $0 + "/" }.joined()
            return quota(files.compactMap { read(directory + $0) }.joined(separator: " "))
        }
    }

    /// CPUs from `QUOTA PERIOD`, rounded up. An unlimited quota is `max` or -1.
    private static func quota(_ text: String) -> Int? {
        let words: [Substring] = text.split(whereSeparator: \.isWhitespace)
        guard words.count == 2, let quota = Int(words[0]), let period = Int(words[1]), quota > 0, period > 0
        else { return nil }
        return (quota - 1) / period + 1
    }
}
