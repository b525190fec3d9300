import Glibc

/// A child process and its descendants.
///
/// They stay in our process group. In another one, they would get no Ctrl-C and could not prompt on the terminal.
enum ProcessTree {
    /// Kills a child that has not been reaped, and its descendants. Daemons that have left their parent survive.
    static func kill(_ child: pid_t) {
        var all: Set<pid_t> = []
        var found: Set<pid_t> = [child]
        while !found.isEmpty {
            // A stopped process starts no child and reaps none, so their IDs cannot be reused.
            all.formUnion(found.filter { Glibc.kill($0, SIGSTOP) == 0 })
            if all.isDisjoint(with: found) { break }
            found = children(of: all).subtracting(all)
        }
        for process in all { Glibc.kill(process, SIGKILL) }
    }

    private static func children(of parents: Set<pid_t>) -> Set<pid_t> {
        // The /proc of another PID namespace has other IDs.
        guard Directory.resolved("/proc/self") == "/proc/\(getpid())" else { return [] }
        let names: [String] = tolerating("cannot list processes") { try Directory.names("/proc") } ?? []
        return Set(names.compactMap { pid_t($0) }.filter { parent(of: $0).map(parents.contains) == true })
    }

    /// Nil if the process has ended.
    private static func parent(of process: pid_t) -> pid_t? {
        // The line is `PID (NAME) STATE PARENT …`.
        let line: [UInt8]? = try? File(path: "/proc/\(process)/stat", flags: O_RDONLY).bytes(at: 0, count: 512)
        let fields = line?.split(separator: UInt8(ascii: ")")).last?.split(separator: UInt8(ascii: " "))
        return fields?.dropFirst().first.flatMap { pid_t(String(decoding: $0, as: UTF8.self)) }
    }
}
