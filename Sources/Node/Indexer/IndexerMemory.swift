import Glibc
import LinuxSystem

/// The memory that the indexer may use.
enum IndexerMemory {
    /// Bytes: the least of the machine's memory and the limits of the process's cgroup and its ancestors. Reads files.
    static func limit() -> UInt64 {
        let machine = UInt64(sysconf(Int32(_SC_PHYS_PAGES))) * UInt64(sysconf(Int32(_SC_PAGESIZE)))
        return limit(machine: machine) { path in
            (try? readProcFile(path, limit: 64 << 10)).map { String(decoding: $0, as: UTF8.self) }
        }
    }

    /// `read` returns the text of a file. A file that is missing or holds no number sets no limit.
    static func limit(machine: UInt64, read: (String) -> String?) -> UInt64 {
        // Each line is `ID:CONTROLLERS:PATH` (cgroups(7)). In a container, its own cgroup may be the mounted root.
        let files = (read("/proc/self/cgroup") ?? "").split(separator: "\n").flatMap { line -> [String] in
            let fields = line.split(separator: ":", maxSplits: 2, omittingEmptySubsequences: false)
            guard fields.count == 3, ["", "memory"].contains(fields[1]) else { return [] }
            let (root, name): ([String], String) =
                fields[1].isEmpty ? ([], "memory.max") : (["memory"], "memory.limit_in_bytes")
            let levels = fields[2].split(separator: "/").map(String.init)
            return (0...levels.count).map { depth -> String in
                let folders: [String] = root + levels.prefix(depth)
                return "/sys/fs/cgroup/" + (folders + [name]).joined(separator: "/")
            }
        }
        return files.compactMap { read($0).flatMap { UInt64($0.prefix { $0 != "\n" }) } }.reduce(machine, min)
    }
}
