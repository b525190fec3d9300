internal import Foundation
internal import LinuxSystem
internal import NodePlan

/// One connection to the node's systemd: org.freedesktop.systemd1(5). Calls block.
///
/// It uses systemd's private socket, as runc and the kubelet do, since some nodes have no D-Bus daemon. systemctl refuses
/// that socket outside the node's PID namespace. systemd sends every signal there, so a connection must not be kept idle.
final class Systemd {
    /// Limit of a call or a job. systemd's own limit of a start is 90 s.
    private static let seconds = 120

    private let socket: File
    private var serial: UInt32 = 0
    private var finishedJobs: [String: String] = [:]
    private var deadline = Monotonic.now.adding(milliseconds: seconds * 1000)

    init(_ files: NodeFiles) throws {
        socket = try StreamListener.connect(path: files.local("/run/systemd/private"))
        // The user is "0" in hexadecimal ASCII. systemd overlooks a message that arrives together with BEGIN.
        try send(Array("\0AUTH EXTERNAL 30\r\nBEGIN\r\n".utf8))
        var line: [UInt8] = []
        while line.last != UInt8(ascii: "\n"), line.count < 256 { line += try receive(1) }
        guard line.starts(with: "OK ".utf8) else { throw InstallError("systemd does not accept the installer as root") }
    }

    private func send(_ bytes: [UInt8]) throws {
        let count = try retrying("send", "systemd") {
            Glibc.send(socket.descriptor, bytes, bytes.count, Int32(MSG_NOSIGNAL))
        }
        guard count == bytes.count else { throw InstallError("systemd takes no calls") }
    }

    private func receive(_ count: Int) throws -> [UInt8] {
        var (bytes, done) = ([UInt8](repeating: 0, count: count), 0)
        while done < count {
            var readable = pollfd(fd: socket.descriptor, events: Int16(POLLIN), revents: 0)
            let left = Int32(clamping: deadline.milliseconds(since: min(.now, deadline)))
            guard try retrying("poll", "systemd", { poll(&readable, 1, left) }) == 1 else {
                throw InstallError("systemd has not answered within \(Self.seconds) s")
            }
            let part = try retrying("recv", "systemd") {
                bytes[done...].withUnsafeMutableBytes { recv(socket.descriptor, $0.baseAddress, $0.count, 0) }
            }
            guard part > 0 else { throw InstallError("systemd has closed the connection") }
            done += part
        }
        return bytes
    }

    private func next() throws -> BusMessage {
        let start = try receive(BusMessage.prefixBytes)
        guard let length = BusMessage.length(of: start),
            let message = BusMessage(start + (try receive(length - start.count)))
        else { throw InstallError("systemd has sent a malformed message") }
        if message.member == "JobRemoved", message.values.count == 4 {
            finishedJobs[message.values[1]] = message.values[3]
        }
        return message
    }

    private func call(
        _ member: String, _ arguments: [BusMessage.Argument], of interface: String = "systemd1.Manager",
        at path: String = ""
    ) throws -> BusMessage {
        serial += 1
        deadline = Monotonic.now.adding(milliseconds: Self.seconds * 1000)
        let object = "/org/freedesktop/systemd1" + path
        try send(BusMessage.call("org.freedesktop." + interface, member, at: object, arguments, serial: serial))
        while true {
            let message = try next()
            if message.replySerial == serial { return message }
        }
    }

    @discardableResult
    private func result(_ reply: BusMessage) throws -> String {
        if let name = reply.errorName { throw InstallError("systemd: \(reply.values.first ?? name)") }
        return reply.values.first ?? ""
    }

    /// The first value of a property of the interface `Unit` or `Service`.
    func property(_ interface: String, _ name: String, of unit: String) throws -> String {
        let escaped = unit.utf8.map {
            (97...122).contains($0) || (48...57).contains($0) ? String(UnicodeScalar($0)) : "_" + String($0, radix: 16)
        }
        let arguments: [BusMessage.Argument] = [.string("org.freedesktop.systemd1." + interface), .string(name)]
        return try result(try call("Get", arguments, of: "DBus.Properties", at: "/unit/" + escaped.joined()))
    }

    func isActive(_ unit: String) throws -> Bool {
        ["active", "reloading"].contains(try property("Unit", "ActiveState", of: unit))
    }

    /// Nil if it has no process.
    func mainPID(of unit: String) throws -> Int? {
        Int(try property("Service", "MainPID", of: unit)).flatMap { $0 == 0 ? nil : $0 }
    }

    func reload() throws { try result(try call("Reload", [])) }

    /// Also clears the count of failed starts, which has a limit.
    func resetFailed(_ unit: String) throws { _ = try call("ResetFailedUnit", [.string(unit)]) }

    func terminate(_ unit: String, signal: Int32 = SIGTERM) throws {
        try result(try call("KillUnit", [.string(unit), .string("main"), .integer(signal)]))
    }

    enum Job: String { case start = "Start", restart = "Restart", reload = "Reload", stop = "Stop" }

    /// Begins a restart that leaves the units running that have `Requires=` on this one. systemd would restart them too,
    /// and leave them stopped if the start fails.
    func restartAlone(_ unit: String) throws {
        try run(.restart, unit, waits: false, mode: "ignore-requirements")
        // That mode also skips the units that this one wants. This job merges with the restart, and adds them.
        try run(.start, unit, waits: false)
    }

    func run(_ job: Job, _ unit: String, waits: Bool = true, mode: String = "replace") throws {
        let reply = try call(job.rawValue + "Unit", [.string(unit), .string(mode)])
        if job == .stop, reply.errorName == "org.freedesktop.systemd1.NoSuchUnit" { return }
        let path = try result(reply)
        guard waits else { return }
        while finishedJobs[path] == nil { _ = try next() }
        guard finishedJobs[path] == "done" else {
            throw InstallError("cannot \(job.rawValue.lowercased()) \(unit): see journalctl -u \(unit) on the node")
        }
    }
}
