import Glibc
import LinuxSystem

/// systemd's store of file descriptors (sd_notify(3), FDSTORE=1). It holds copies of the supervisor's descriptors and
/// gives them to the next supervisor (sd_listen_fds(3)). So the groups live on when supervisor and worker are killed
/// together.
///
/// Names are short there (`s0`, `s1`, …), because all come back in one variable of limited size. A table in a memory
/// file, which is stored there too, has the full names: docs/internals/formats/gate-protocol.md,
/// "Supervisor protocol, version 2".
struct ServiceManager {
    /// The descriptors of an earlier supervisor, by full name. They are taken once.
    private var handedOver: [String: File] = [:]

    private enum Change {
        case store(String, File)
        case remove(String)
    }

    private let address: String
    /// FileDescriptorStoreMax=, which systemd tells a service from version 254 on.
    private let capacity: Int?
    private var socket: PacketSocket?
    private let table: SlotTable
    private var slots: [String: Int] = [:]
    private var free: [Int] = []
    private var slotCount = 0
    /// Changes in the order in which they were made: a slot is emptied there before it is used again.
    private var waiting: [Change] = []
    /// Attempts in a row that sent nothing.
    private var failures: Int = 0

    private static let backoff = Backoff(first: .milliseconds(10), limit: .seconds(1))
    /// Limit of waiting changes. A manager that takes none for so long is gone.
    private static let maxWaiting = 4 * SupervisorProtocol.maxKept
    private static let tableName = "table"
    private static let probeName = "probe"
    /// systemd can be busy for many seconds during a boot.
    private static let probeMilliseconds = 30_000
    /// systemd may close a descriptor that it refuses in the background.
    private static let closingMilliseconds = 100

    /// Connects to the service manager; nil if there is none that takes descriptors.
    init?(environment: [String: String]) throws(SystemError) {
        guard let address = environment["NOTIFY_SOCKET"], address.hasPrefix("/") else { return nil }
        self.address = address
        capacity = environment["FDSTORE"].flatMap { Int($0) }
        let files = Self.inherited(environment)
        let isKnown = files[Self.tableName] != nil
        if let file = files[Self.tableName] { table = SlotTable(file: file) } else { table = try SlotTable() }
        if !isKnown { waiting.append(.store(Self.tableName, table.file)) }
        for (label, file) in files where label != Self.tableName {
            guard let slot = Int(label.dropFirst()), label == Self.label(slot) else { continue }
            slotCount = max(slotCount, slot + 1)
            guard let name = table.name(of: file, in: slot), handedOver.updateValue(file, forKey: name) == nil else {
                waiting.append(.remove(label))
                continue
            }
            slots[name] = slot
        }
        let used = Set(slots.values)
        free = (0..<slotCount).filter { !used.contains($0) }
    }

    private static func label(_ slot: Int) -> String { "s\(slot)" }

    /// Whether this process was given the descriptors of an earlier supervisor.
    static func hasHandedOver(_ environment: [String: String]) -> Bool { count(environment) > 0 }

    private static func count(_ environment: [String: String]) -> Int32 {
        guard environment["LISTEN_PID"] == "\(getpid())" else { return 0 }
        return environment["LISTEN_FDS"].flatMap { Int32($0) } ?? 0
    }

    /// The descriptors that this process was given, from number 3 on, by the names under which they were stored.
    private static func inherited(_ environment: [String: String]) -> [String: File] {
        let count = count(environment)
        let names = (environment["LISTEN_FDNAMES"] ?? "").split(separator: ":", omittingEmptySubsequences: false)
        var files: [String: File] = [:]
        for (number, name) in zip(Int32(3)..<(3 + max(0, count)), names) {
            files[String(name)] = .inherited(number)
        }
        return files
    }

    mutating func takeHandedOver() -> [String: File] { exchange(&handedOver, with: [:]) }

    // MARK: Probe

    /// Whether the manager keeps what it is sent. It answers no message, and silently closes the descriptors of a unit
    /// that has no store. So this sends one end of a socket pair, and checks whether that end stays open.
    mutating func keepsDescriptors() -> Bool {
        guard capacity ?? .max > SupervisorProtocol.maxKept else { return false }
        let end = Monotonic.now.adding(milliseconds: Self.probeMilliseconds)
        guard let probe = sendEnd("FDSTORE=1\nFDNAME=" + Self.probeName, until: end) else { return false }
        waiting.append(.remove(Self.probeName))
        // The manager closes a barrier's descriptor when it has handled all earlier messages.
        guard let barrier = sendEnd("BARRIER=1", until: end), Self.isHungUp(barrier, by: end) else { return false }
        return !Self.isHungUp(probe, by: Monotonic.now.adding(milliseconds: Self.closingMilliseconds))
    }

    /// Sends a message with one end of a new socket pair, and returns the other end.
    private mutating func sendEnd(_ text: String, until end: Monotonic) -> PacketSocket? {
        let pair = tolerating("keeper: cannot probe the service manager") { try PacketSocket.pair() }
        guard let (mine, theirs) = pair else { return nil }
        while !notify(text, theirs.file) {
            guard socket != nil, Monotonic.now < end else { return nil }
            usleep(10_000)
        }
        return mine
    }

    private static func isHungUp(_ socket: PacketSocket, by end: Monotonic) -> Bool {
        var state = pollfd(fd: socket.file.descriptor, events: 0, revents: 0)
        return withExtendedLifetime(socket) { poll(&state, 1, Int32(end.milliseconds(since: .now))) > 0 }
    }

    // MARK: Changes

    mutating func store(_ name: String, _ file: File) {
        drop(name)
        let slot = free.popLast() ?? slotCount
        slotCount = max(slotCount, slot + 1)
        slots[name] = slot
        table.write(name, file, in: slot)
        add(.store(Self.label(slot), file))
    }

    mutating func drop(_ name: String) {
        guard let slot = slots.removeValue(forKey: name) else { return }
        free.append(slot)
        add(.remove(Self.label(slot)))
    }

    private mutating func add(_ change: Change) {
        if waiting.count < Self.maxWaiting { waiting.append(change) }
    }

    /// Sends the waiting changes without blocking. Returns the milliseconds until the next try when some are left.
    mutating func send() -> Int? {
        var sent = 0
        while sent < waiting.count {
            let isSent =
                switch waiting[sent] {
                case .store(let label, let file): notify("FDSTORE=1\nFDPOLL=0\nFDNAME=" + label, file)
                case .remove(let label): notify("FDSTOREREMOVE=1\nFDNAME=" + label, nil)
                }
            guard isSent else { break }
            sent += 1
        }
        waiting.removeFirst(sent)
        failures = waiting.isEmpty || sent > 0 ? 0 : failures + 1
        if waiting.isEmpty { return nil }
        return Int((Self.backoff.delay(afterFailures: failures + 1, random: 0) / .milliseconds(1)).rounded())
    }

    private mutating func notify(_ text: String, _ file: File?) -> Bool {
        if socket == nil {
            socket = tolerating("keeper: cannot reach the service manager") { try Self.connect(address) }
        }
        guard let socket else { return false }
        do throws(SystemError) {
            return try socket.trySend(Array(text.utf8), descriptors: file.map { [$0] } ?? [])
        } catch {
            // The manager was restarted and listens on another socket.
            self.socket = nil
            return false
        }
    }

    private static func connect(_ path: String) throws(SystemError) -> PacketSocket {
        let type = Int32(SOCK_DGRAM.rawValue | SOCK_CLOEXEC.rawValue)
        let file = File(owning: try retrying("socket") { Glibc.socket(AF_UNIX, type, 0) })
        try PacketSocket.withAddress(path) { address, length throws(SystemError) in
            try retrying("connect", path) { Glibc.connect(file.descriptor, address, length) }
        }
        return PacketSocket(owning: file)
    }
}

/// A memory file with the name of each slot: 16 bytes for the device and inode of the descriptor's file, then the name,
/// filled up with zeros. The identity shows when a slot was used again just before a crash.
private struct SlotTable {
    let file: File
    private static let recordSize = 16 + SupervisorProtocol.maxName

    init(file: File) { self.file = file }

    init() throws(SystemError) {
        file = try File.memory(name: "chunkgate-names", size: SupervisorProtocol.maxKept * Self.recordSize)
    }

    func write(_ name: String, _ target: File, in slot: Int) {
        guard let identity: [UInt8] = Self.identity(of: target) else { return }
        let record = identity + Array(name.utf8)
        let rest = [UInt8](repeating: 0, count: Self.recordSize - record.count)
        // Without memory the descriptor has no name, and the next supervisor drops it.
        tolerating("keeper: cannot save a descriptor's name") {
            try file.writeAll(record + rest, at: UInt64(slot * Self.recordSize))
        }
    }

    func name(of target: File, in slot: Int) -> String? {
        let record = tolerating("keeper: cannot read a descriptor's name") {
            try file.bytes(at: UInt64(slot * Self.recordSize), count: Self.recordSize)
        }
        guard let record, let identity = Self.identity(of: target), record.starts(with: identity) else { return nil }
        let name = record.dropFirst(16).prefix { $0 != 0 }
        return name.isEmpty ? nil : String(decoding: name, as: UTF8.self)
    }

    private static func identity(of target: File) -> [UInt8]? {
        tolerating("keeper: cannot identify a descriptor") { try FileIdentity(descriptor: target.descriptor) }
            .map { bytes($0.device) + bytes($0.inode) }
    }

    private static func bytes(_ value: UInt64) -> [UInt8] { withUnsafeBytes(of: value.littleEndian) { Array($0) } }
}
