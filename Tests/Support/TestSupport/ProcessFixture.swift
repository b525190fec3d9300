import FoundationEssentials
import Glibc
import LinuxSystem
import Synchronization

/// The failure of a fixture. Tests fail with its text.
package struct FixtureError: Error, CustomStringConvertible {
    package let description: String
    package init(_ description: String) { self.description = description }
}

/// A directory under `$TMPDIR` or /tmp that is removed with everything in it when the value is released.
package final class TemporaryDirectory: Sendable {
    package let path: String

    package init(prefix: String = "chunkd-test") throws {
        let base = getenv("TMPDIR").map { String(cString: $0) } ?? "/tmp"
        var template = Array("\(base)/\(prefix)-XXXXXX".utf8CString)
        guard mkdtemp(&template) != nil else { throw FixtureError("mkdtemp in \(base): errno \(errno)") }
        path = String(decoding: template.dropLast().map { UInt8(bitPattern: $0) }, as: UTF8.self)
    }

    deinit { try? FileManager.default.removeItem(atPath: path) }

    /// Writes a file below the directory, and makes missing directories. Returns its path.
    @discardableResult
    package func write(_ name: String, _ bytes: some Sequence<UInt8>, mode: mode_t = 0o644) throws -> String {
        let file = path + "/" + name
        for index in file.indices where file[index] == "/" && index > file.startIndex {
            mkdir(String(file[..<index]), 0o755)
        }
        let descriptor = open(file, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, mode)
        guard descriptor >= 0 else { throw FixtureError("open \(file): errno \(errno)") }
        defer { close(descriptor) }
        let content = Array(bytes)
        guard Glibc.write(descriptor, content, content.count) == content.count else {
            throw FixtureError("write \(file): errno \(errno)")
        }
        return file
    }

    @discardableResult
    package func write(_ name: String, _ text: String, mode: mode_t = 0o644) throws -> String {
        try write(name, text.utf8, mode: mode)
    }

    /// A whole file as text; empty when it cannot be read.
    package static func text(of file: String) -> String {
        let descriptor = open(file, O_RDONLY | O_CLOEXEC)
        guard descriptor >= 0 else { return "" }
        defer { close(descriptor) }
        var out: [UInt8] = []
        var buffer = [UInt8](repeating: 0, count: 65_536)
        while true {
            let count = read(descriptor, &buffer, buffer.count)
            guard count > 0 else { return String(decoding: out, as: UTF8.self) }
            out += buffer[..<count]
        }
    }
}

/// A child process, ended by its pid when the value is released.
package final class ProcessFixture: Sendable {
    package let pid: pid_t
    /// The file with its standard output and standard error.
    package let logFile: String
    private let exitStatus = Mutex<Int32?>(nil)

    /// Starts a program, found in PATH. Its output goes to `logFile`, and `descriptors` are its own from 3 on.
    package init(
        _ command: [String], environment: [String: String] = [:], directory: String = "/", logFile: String,
        descriptors: [File] = []
    ) throws {
        var actions = posix_spawn_file_actions_t()
        posix_spawn_file_actions_init(&actions)
        defer { posix_spawn_file_actions_destroy(&actions) }
        posix_spawn_file_actions_addopen(&actions, 0, "/dev/null", O_RDONLY, 0)
        posix_spawn_file_actions_addopen(&actions, 1, logFile, O_WRONLY | O_CREAT | O_APPEND, 0o644)
        posix_spawn_file_actions_adddup2(&actions, 1, 2)
        // Sockets of the test must not live on in the child. Closing a number that is not open is no error here.
        for descriptor in Int32(3)..<256 { posix_spawn_file_actions_addclose(&actions, descriptor) }
        // The copies have higher numbers, so that none is overwritten before its turn.
        let copies = try descriptors.map { file in
            File(owning: try retrying("fcntl F_DUPFD") { fcntl(file.descriptor, F_DUPFD_CLOEXEC, 1024) })
        }
        for (number, copy) in copies.enumerated() {
            posix_spawn_file_actions_adddup2(&actions, copy.descriptor, Int32(3 + number))
        }
        var attributes = posix_spawnattr_t()
        posix_spawnattr_init(&attributes)
        defer { posix_spawnattr_destroy(&attributes) }
        // A test thread may have signals blocked; the child must not inherit that, or SIGTERM would be lost.
        var none = sigset_t()
        sigemptyset(&none)
        posix_spawnattr_setsigmask(&attributes, &none)
        posix_spawnattr_setflags(&attributes, Int16(POSIX_SPAWN_SETSIGMASK))

        var merged = ["PATH": try Programs.searchPath.get(), "LC_ALL": "C"]
        merged["CHUNKD_ENGINE"] = EngineChoice.current
        // chunkgate chooses its engine as it does under systemd.
        merged["CHUNKGATE_DESCRIPTOR_STORE"] = "1"
        // Registries, containerd and their clients spend less CPU on garbage collection.
        merged["GOGC"] = "400"
        merged.merge(environment) { $1 }
        let command = ["env", "-C", directory] + command
        var arguments: [UnsafeMutablePointer<CChar>?] = command.map { strdup($0) } + [nil]
        var variables: [UnsafeMutablePointer<CChar>?] = merged.map { strdup("\($0)=\($1)") } + [nil]
        defer { for pointer in arguments + variables { free(pointer) } }
        var child: pid_t = 0
        let code = withExtendedLifetime(copies) {
            posix_spawnp(&child, command[0], &actions, &attributes, &arguments, &variables)
        }
        guard code == 0 else { throw FixtureError("cannot start \(command): errno \(code)") }
        pid = child
        self.logFile = logFile
    }

    deinit { stop() }

    /// The exit status as waitpid(2) gives it, or nil while it runs.
    package func poll() -> Int32? {
        exitStatus.withLock { status in
            if status == nil {
                var raw: Int32 = 0
                if waitpid(pid, &raw, WNOHANG) == pid { status = raw }
            }
            return status
        }
    }

    /// Waits for the end of the process, at most so long. Returns the exit code (128 + signal when it was killed), or
    /// nil when it still runs.
    package func wait(atMost limit: Duration) -> Int32? {
        var status: Int32?
        _ = Wait.until(limit) {
            status = poll()
            return status != nil
        }
        return status.map { $0 & 0x7F == 0 ? $0 >> 8 & 0xFF : 128 + ($0 & 0x7F) }
    }

    /// Whether a process is gone, or is dead and only waits for its parent's waitpid(2).
    package static func hasEnded(_ pid: pid_t) -> Bool {
        guard let stat = try? readProcFile("/proc/\(pid)/stat") else { return true }
        // The file reads `PID (NAME) STATE …`. The first thread may have ended before the others, which still have
        // files open.
        let isDead = String(decoding: stat, as: UTF8.self).split(separator: ")").last?.hasPrefix(" Z") ?? true
        return isDead && ((try? Directory.names("/proc/\(pid)/task"))?.count ?? 0) <= 1
    }

    /// Sends SIGTERM, and SIGKILL if the process has not ended within two seconds. Does nothing when it has ended.
    package func stop() {
        guard poll() == nil else { return }
        kill(pid, SIGTERM)
        guard wait(atMost: .seconds(2)) == nil else { return }
        kill(pid, SIGKILL)
        _ = wait(atMost: .seconds(5))
    }

    package func signal(_ number: Int32) { if poll() == nil { kill(pid, number) } }

    package var log: String { TemporaryDirectory.text(of: logFile) }

    /// Waits for a text in the log. The programs write it on a thread of its own, so it can follow their response.
    package func hasLogged(_ text: String) -> Bool { Wait.until(.seconds(30)) { log.contains(text) } }

    /// Waits until a program accepts connections on 127.0.0.1:`port`. Throws with the log when the process ends first.
    package func waitForPort(_ port: UInt16, atMost limit: Duration = .seconds(20)) throws {
        let isReady = Wait.until(limit) { poll() != nil || Ports.accepts(port) }
        guard isReady, poll() == nil else {
            throw FixtureError("process \(pid) does not listen on \(port): \(log.suffix(2000))")
        }
    }

    /// Runs a program to its end and returns its output (both streams). Throws when it fails or takes too long.
    @discardableResult
    package static func run(
        _ command: [String], directory: String = "/", atMost limit: Duration = .seconds(60)
    ) throws -> String {
        let scratch = try TemporaryDirectory(prefix: "chunkd-run")
        let process = try ProcessFixture(command, directory: directory, logFile: scratch.path + "/out")
        let status = process.wait(atMost: limit)
        guard status == 0 else {
            let why = status.map { "exit \($0)" } ?? "still running after \(limit)"
            throw FixtureError("\(command.joined(separator: " ")): \(why): \(process.log.suffix(2000))")
        }
        return process.log
    }
}

/// TCP ports on 127.0.0.1. Each process of tests takes them from a block of its own: a server needs a moment to listen on
/// its port, and if another test's server took the port meanwhile, both tests would talk to that one.
package final class Ports: Sendable {
    /// A port on which no program listens now, and which no other process of tests gets.
    package static func free() throws -> UInt16 { try ofProcess.get().next() }

    private static let ofProcess = Result { try Ports() }
    /// These are below the ports that the kernel gives to outgoing connections (ip_local_port_range, 32768 and up). One
    /// of those could be taken by the time that the server binds it.
    private static let range: Range<UInt16> = 20_000..<32_000
    private static let blockSize: UInt16 = 1000

    /// A socket on the block's first port. The block is ours as long as it is open.
    private let claim: File
    private let block: Range<UInt16>
    /// The port that was given out last.
    private let last: Mutex<UInt16>

    package init() throws {
        for first in stride(from: Self.range.lowerBound, to: Self.range.upperBound, by: Int(Self.blockSize)) {
            guard let socket = try Self.bound(to: first) else { continue }
            claim = socket
            block = first + 1..<first + Self.blockSize
            last = Mutex(UInt16.random(in: block))
            return
        }
        throw FixtureError("other processes of tests have all ports in \(Self.range)")
    }

    package func next() throws -> UInt16 {
        for _ in block {
            let port = last.withLock { last in
                last = block.contains(last + 1) ? last + 1 : block.lowerBound
                return last
            }
            if try Self.bound(to: port) != nil { return port }
        }
        throw FixtureError("no free port in \(block)")
    }

    /// A socket that is bound to the port; nil when the port is taken.
    private static func bound(to port: UInt16) throws -> File? {
        let socket = try makeSocket()
        return withLoopback(port) { bind(socket.descriptor, $0, $1) } == 0 ? socket : nil
    }

    /// Whether a connection to the port succeeds.
    package static func accepts(_ port: UInt16) -> Bool {
        guard let socket = try? makeSocket() else { return false }
        return withExtendedLifetime(socket) { withLoopback(port) { connect(socket.descriptor, $0, $1) } == 0 }
    }

    private static func withLoopback(_ port: UInt16, _ body: (UnsafePointer<sockaddr>, socklen_t) -> Int32) -> Int32 {
        var address = sockaddr_in()
        address.sin_family = sa_family_t(AF_INET)
        address.sin_port = port.bigEndian
        address.sin_addr.s_addr = UInt32(0x7F00_0001).bigEndian
        return withUnsafePointer(to: &address) { pointer in
            pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) {
                body($0, socklen_t(MemoryLayout<sockaddr_in>.size))
            }
        }
    }

    private static func makeSocket() throws -> File {
        let type = Int32(SOCK_STREAM.rawValue) | Int32(SOCK_CLOEXEC.rawValue)
        return File(owning: try retrying("socket") { socket(AF_INET, type, 0) })
    }
}

/// Bounded waiting for a condition that no event announces.
package enum Wait {
    /// Checks the condition until it holds. False when it did not come true in time.
    ///
    /// The pauses grow from 1 to 10 ms. A check that starts programs is followed by a pause of three times its own
    /// duration, up to 250 ms, so that waiting leaves the CPU to the daemons under test.
    package static func until(_ limit: Duration, _ condition: () throws -> Bool) rethrows -> Bool {
        let start = ContinuousClock.now
        while true {
            let before = ContinuousClock.now
            if try condition() { return true }
            // A check that began in time is not the last one, however long it took.
            guard before < start + limit else { return false }
            let now = ContinuousClock.now
            let least = min(max((now - start) / 8, .milliseconds(1)), .milliseconds(10))
            let pause = min(max((now - before) * 3, least), .milliseconds(250), max(start + limit - now, .zero))
            // No event announces the condition.
            usleep(UInt32(pause / .microseconds(1)))
        }
    }

    /// Like `until`, for asynchronous tests: it does not hold a thread of the cooperative pool.
    package static func eventually(_ limit: Duration, _ condition: () async throws -> Bool) async rethrows -> Bool {
        let clock = ContinuousClock()
        let end = clock.now + limit
        while true {
            // A check that began in time is not the last one, however long it took.
            let isLast = clock.now >= end
            if try await condition() { return true }
            guard !isLast, (try? await Task.sleep(for: .milliseconds(10))) != nil else { return false }
        }
    }
}
