import CLinux
import Glibc
import LinuxSystem
import Synchronization

/// The kernel's requests to one file system in user space, and our answers.
///
/// A request that is being answered is in the journal, so that the next process can answer it. When all owners of
/// `requests` are gone, every request fails. Thread-safe.
package final class FuseChannel: Sendable {
    /// The descriptor of /dev/fuse.
    package let requests: File
    /// The channel's number in the journal.
    package let number: Int
    package let slots: RequestSlots
    /// A place in the journal that always has the number of the last request, since other channels use all others.
    private let last: Int32?
    /// The times since which reads wait that an earlier process had taken, by the kernel's number.
    private let earlier = Mutex<[UInt64: Monotonic]>([:])

    /// Size of the buffer for `next`: the kernel sends nothing to a smaller one.
    package static let bufferSize = 16 << 10

    /// Takes over the file system of an earlier process, or one that `mount` has made.
    package init(_ requests: File, number: Int, slots: RequestSlots) {
        (self.requests, self.number, self.slots) = (requests, number, slots)
        last = slots.take()
    }

    deinit { if let last { slots.release(last) } }

    /// Makes a file system that has no place yet, and returns its requests and its mount. ENOENT or ENODEV without FUSE
    /// in the kernel.
    package static func mount(
        source: String, _ options: [(String, String)] = [], flags: [String] = []
    ) throws(SystemError) -> (requests: File, mount: File) {
        let requests = try File(path: "/dev/fuse", flags: O_RDWR)
        let context = File(owning: try retrying("fsopen", "fuse") { clinux_fsopen("fuse") })
        let common = [
            ("source", source), ("fd", "\(requests.descriptor)"), ("rootmode", "40000"), ("user_id", "0"),
            ("group_id", "0"), ("max_read", "\(FuseWriter.maxRead)"),
        ]
        for (key, value) in common + options {
            try retrying("fsconfig", "fuse \(key)=\(value)") { clinux_fsconfig_string(context.descriptor, key, value) }
        }
        // Any user may read.
        for flag in ["allow_other"] + flags {
            try retrying("fsconfig", "fuse \(flag)") { clinux_fsconfig_flag(context.descriptor, flag) }
        }
        try retrying("fsconfig", "create fuse") { clinux_fsconfig_create(context.descriptor) }
        return (requests, File(owning: try retrying("fsmount", "fuse") { clinux_fsmount(context.descriptor, 0) }))
    }

    // MARK: Requests

    /// Waits for a request. Nil also when `Thread.interrupt` ended the wait. ENODEV: the last mount is gone.
    package func next(into buffer: UnsafeMutableRawBufferPointer) throws(SystemError) -> FuseRequest? {
        try Self.next(of: requests, into: buffer)
    }

    static func next(
        of requests: File, into buffer: UnsafeMutableRawBufferPointer
    ) throws(SystemError) -> FuseRequest? {
        let count = read(requests.descriptor, buffer.baseAddress, buffer.count)
        if count < 0 {
            // ENOENT: the reader was killed while its request was on the way.
            if [EINTR, EAGAIN, ENOENT].contains(errno) { return nil }
            throw SystemError(errno, "read /dev/fuse")
        }
        return FuseRequest(UnsafeRawBufferPointer(rebasing: buffer[..<count]))
    }

    /// Whether the file system is gone: its last mount and its last open file, or it was ended from outside.
    package var hasEnded: Bool { Self.hasEnded(requests) }

    package static func hasEnded(_ requests: File) -> Bool {
        var entry = pollfd(fd: requests.descriptor, events: 0, revents: 0)
        return poll(&entry, 1, 0) > 0 && entry.revents & Int16(POLLERR) != 0
    }

    /// Whether the kernel has a node in memory. True also when that cannot be found out.
    package func isCached(node: UInt64) -> Bool {
        // With a negative offset, only the attributes are dropped, so this waits for no request.
        let invalidateNode: Int32 = 2
        var message = (UInt32(40), invalidateNode, UInt64(0), node, Int64(-1), Int64(0))
        return withUnsafeBytes(of: &message) {
            write(requests.descriptor, $0.baseAddress, $0.count) >= 0 || errno != ENOENT
        }
    }

    /// A request in the journal, and the time since which it waits if an earlier process had taken it.
    package typealias Held = (number: Int32, since: Monotonic?)

    /// Puts a request into the journal until `end` or `release`. Refuses it when too many wait.
    package func hold(
        _ request: FuseRequest, _ range: Range<UInt64>, thread: Int32
    ) throws(SystemError) -> Held {
        guard let slot = slots.take() else {
            refuse(request.unique, EAGAIN)
            throw SystemError(EAGAIN, "read /dev/fuse", "more than \(RequestSlots.maxRequests) pending requests")
        }
        if let last { slots.journal.note(request.firstUnique, of: number, at: last) }
        let since = request.isSentAgain ? earlier.withLock { $0.removeValue(forKey: request.firstUnique) } : nil
        slots.journal.record(
            .init(
                descriptor: slot, shard: number, device: request.unique, inode: request.node, range: range,
                since: since ?? .now, pid: thread))
        return (slot, since)
    }

    /// The thread that made a held request; 0 when it is not known.
    package func thread(of slot: Int32) -> Int32 { slots.journal[slot]?.pid ?? 0 }

    /// Takes an answered request out of the journal.
    package func release(_ slot: Int32) { slots.release(slot) }

    // MARK: Answers

    /// The bytes that answer a read.
    package enum Found {
        /// So many are in the buffer.
        case written(Int)
        /// A part of a file has them.
        case part(File, Range<UInt64>)
    }

    /// Answers a held read. `find` has a buffer for the bytes, and returns nil if they cannot be had.
    package func end(
        _ slot: Int32, _ verdict: ReadVerdict,
        _ find: (AccessJournal.Record, UnsafeMutableRawBufferPointer) -> Found?
    ) {
        guard let read = slots.journal[slot] else { return }
        defer { release(slot) }
        if case .deny(let refusal) = verdict { return refuse(read.device, refusal.number) }
        let isGiven = slots.withRoom { room in
            switch find(read, room.bytes) {
            case .written(let count): send(read.device, count, of: room)
            case .part(let file, let range): send(read.device, file, range, by: room)
            case nil: false
            }
        }
        if !isGiven { refuse(read.device, EIO) }
    }

    private func send(_ unique: UInt64, _ count: Int, of room: AnswerRoom) -> Bool {
        send(unique, error: 0, UnsafeRawBufferPointer(rebasing: room.bytes[..<count]))
    }

    /// Below so many bytes a copy costs less than a pipe.
    private static let leastPassed = 64 << 10

    /// Sends a part of a file. Fewer bytes than asked for would be taken for zeros, so then the read fails.
    private func send(_ unique: UInt64, _ file: File, _ range: Range<UInt64>, by room: AnswerRoom) -> Bool {
        let count = range.count
        if count >= Self.leastPassed, let pipe = room.pipe, pipe.hasRoom(for: count) {
            let header = (UInt32(16 + count), Int32(0), unique)
            if withUnsafeBytes(of: header, { pipe.pass($0, file, range, to: requests) }) { return true }
            room.renewPipe()
        }
        guard count <= room.bytes.count else { return false }
        let found: Int? = tolerating("cannot read a blob") {
            try file.readAll(into: UnsafeMutableRawBufferPointer(rebasing: room.bytes[..<count]), at: range.lowerBound)
        }
        guard found == count else { return false }
        return send(unique, count, of: room)
    }

    package func answer(_ unique: UInt64, _ body: [UInt8]) {
        _ = body.withUnsafeBytes { send(unique, error: 0, $0) }
    }

    package func refuse(_ unique: UInt64, _ error: Int32) { Self.refuse(unique, error, requests) }

    static func refuse(_ unique: UInt64, _ error: Int32, _ requests: File) {
        _ = send(unique, error: error, UnsafeRawBufferPointer(start: nil, count: 0), requests)
    }

    private func send(_ unique: UInt64, error: Int32, _ body: UnsafeRawBufferPointer) -> Bool {
        Self.send(unique, error: error, body, requests)
    }

    /// Sends an answer. Returns false if the kernel did not take it, and the reader still waits.
    static func send(
        _ unique: UInt64, error: Int32, _ body: UnsafeRawBufferPointer, _ requests: File
    ) -> Bool {
        var header = (UInt32(16 + body.count), -error, unique)
        return withUnsafeMutableBytes(of: &header) { header in
            var parts = [
                iovec(iov_base: header.baseAddress, iov_len: header.count),
                iovec(iov_base: UnsafeMutableRawPointer(mutating: body.baseAddress), iov_len: body.count),
            ]
            while writev(requests.descriptor, &parts, body.isEmpty ? 1 : 2) < 0 {
                if errno == EINTR { continue }
                // ENOENT: the reader is gone. ENODEV: the file system is.
                return errno == ENOENT || errno == ENODEV
            }
            return true
        }
    }

    // MARK: Takeover

    /// Takes over the requests that an earlier process has taken and not answered. The kernel sends them again (Linux
    /// 6.9). Otherwise, or if `asksAgain` is false, they are returned as the journal has them.
    package func takeOver(
        _ leftovers: JournalLeftovers, asksAgain: Bool = true
    ) -> [AccessJournal.Record] {
        let pending = leftovers.pending.filter { $0.shard == number }
        // Another channel may have the place now in which the earlier process noted this number.
        if let last, let highest = leftovers.highest[number] { slots.journal.note(highest, of: number, at: last) }
        let times = pending.map { (FuseRequest.firstUnique($0.device), $0.since) }
        earlier.withLock { $0 = Dictionary(times) { first, _ in first } }
        if asksAgain, Self.askAgain(requests) {
            for read in pending { slots.journal.clear(read.descriptor) }
            return []
        }
        leftovers.refuseUnrecorded(of: number, requests)
        slots.reserve(Set(pending.map(\.descriptor)))
        return pending
    }

    /// Makes the kernel send all requests again that were taken and not answered; false if it cannot.
    static func askAgain(_ requests: File) -> Bool {
        let resend: Int32 = 7
        var message = (UInt32(16), resend, UInt64(0))
        return withUnsafeBytes(of: &message) { write(requests.descriptor, $0.baseAddress, $0.count) } >= 0
    }
}

/// The entries that an earlier process has left in the journal.
package struct JournalLeftovers {
    package let pending: [AccessJournal.Record]
    /// The highest number of any request that was ever recorded, by its channel. Events have none.
    fileprivate let highest: [Int: UInt64]

    package init(_ journal: AccessJournal, hasRequests: Bool) throws(SystemError) {
        pending = try journal.pending()
        highest = hasRequests ? try journal.highestDevices() : [:]
    }

    /// Refuses requests that were taken and not recorded. Their numbers are near the last recorded one.
    func refuseUnrecorded(of channel: Int, _ requests: File) {
        let (step, reach): (UInt64, UInt64) = (2, 1 << 14)
        let known = Set(pending.filter { $0.shard == channel }.map(\.device))
        guard let last = highest[channel], last > 0 else { return }
        for number in stride(from: max(last, reach) - reach, through: last + reach, by: Int(step))
        where !known.contains(number) { FuseChannel.refuse(number, EIO, requests) }
    }
}

/// The places for requests in a journal, and room for their answers. All channels share them. Thread-safe.
package final class RequestSlots: Sendable {
    /// Limit of requests that wait at one time.
    static let maxRequests = 1 << 16

    package let journal: AccessJournal
    private let free: Mutex<[Int32]>
    private let rooms = Mutex<[AnswerRoom]>([])

    package init(_ journal: AccessJournal) {
        self.journal = journal
        free = Mutex((0..<Int32(min(journal.capacity, Self.maxRequests))).reversed())
    }

    /// A free place. Places that an earlier process has filled are skipped, also before `reserve`.
    func take() -> Int32? {
        free.withLock { free in free.lastIndex { !journal.isPending($0) }.map { free.remove(at: $0) } }
    }

    func release(_ slot: Int32) {
        journal.clear(slot)
        free.withLock { $0.append(slot) }
    }

    /// Leaves places alone that an earlier process has filled.
    func reserve(_ slots: Set<Int32>) { free.withLock { $0.removeAll { slots.contains($0) } } }

    func withRoom<Value>(_ body: (AnswerRoom) -> Value) -> Value {
        let room = rooms.withLock { $0.popLast() } ?? AnswerRoom()
        defer { rooms.withLock { $0.append(room) } }
        return body(room)
    }
}

/// Room for the answer to one read.
final class AnswerRoom: @unchecked Sendable {
    // @unchecked: one thread has it at a time.

    /// Only what is used takes memory.
    let bytes = UnsafeMutableRawBufferPointer.allocate(byteCount: FuseWriter.maxRead, alignment: 4096)
    /// The way for long answers; nil where no pipe is to be had.
    private(set) lazy var pipe = Self.makePipe()

    deinit { bytes.deallocate() }

    /// Linux gives larger pipes to processes with more rights only.
    private static func makePipe() -> Pipe? { try? Pipe(capacity: 1 << 20) }

    /// Call after an error, since the pipe may hold a part of an answer.
    func renewPipe() { pipe = Self.makePipe() }
}
