import Glibc
import LinuxSystem
import Synchronization

/// The events that were read and not answered, in memory that survives the process:
/// docs/internals/formats/gate-protocol.md, "Access journal".
///
/// One 64-byte slot per event descriptor number, in a memory file that the supervisor holds. A slot is written right
/// after the event is read, and cleared after it is answered and before its descriptor is closed. So a number in use
/// has one writer. A successor takes over the events that it finds. Only the death of a process matters here, so plain
/// stores in program order are enough.
package final class AccessJournal: @unchecked Sendable {
    // @unchecked: each slot has one writer at a time, the thread that owns the event with that number.

    /// The journal's memory file, for the supervisor to hold.
    package let file: File
    private let base: UnsafeMutableRawPointer
    /// Descriptor numbers 0..<capacity can be recorded.
    package let capacity: Int

    private static let slotSize = 64
    /// Where the events begin in a slot that is a read buffer. The rest of the slot has room for one event with a range.
    private static let bufferOffset: Int = 16

    /// An event that was read and not answered.
    package struct Record: Equatable, Sendable {
        package var descriptor: Int32
        package var shard: Int
        /// The file's device. For a read of a device file (`DeviceFiles`) it is the kernel's number of the
        /// request.
        package var device: UInt64
        package var inode: UInt64
        package var range: Range<UInt64>
        /// The time when the event was read.
        package var since: Monotonic
        /// The reading process; 0 when it is not known.
        package var pid: Int32
        package init(
            descriptor: Int32, shard: Int, device: UInt64, inode: UInt64, range: Range<UInt64>, since: Monotonic,
            pid: Int32
        ) {
            self.descriptor = descriptor
            self.shard = shard
            self.device = device
            self.inode = inode
            self.range = range
            self.since = since
            self.pid = pid
        }

        /// False if the process died before it had identified the event's file.
        package var isIdentified: Bool { inode != 0 }
        fileprivate var isBuffer: Bool { device == 0 }

        /// A check of the whole record. Older working processes leave `since` and `pid` as they found them, and this
        /// shows whether the two belong to this event.
        fileprivate var check: UInt64 {
            since.nanoseconds ^ UInt64(UInt32(bitPattern: pid)) << 32 ^ device ^ inode ^ range.lowerBound
                ^ range.upperBound << 1 ^ 0x5245_4144
        }
    }

    /// Maps `file`, made by `create` here or in a predecessor.
    package init(file: File) throws(SystemError) {
        let size = Int(try file.size())
        let map = mmap(nil, size, PROT_READ | PROT_WRITE, MAP_SHARED, file.descriptor, 0)
        guard let map, map != MAP_FAILED else { throw SystemError(errno, "mmap", "access journal") }
        self.file = file
        base = map
        capacity = size / Self.slotSize
    }

    deinit { munmap(base, capacity * Self.slotSize) }

    /// An empty journal for descriptor numbers below `capacity` (RLIMIT_NOFILE). Pages are only used when touched.
    package static func create(capacity: Int) throws(SystemError) -> AccessJournal {
        try AccessJournal(file: try File.memory(name: "chunkgate-journal", size: capacity * slotSize))
    }

    private func slot(_ descriptor: Int32) -> UnsafeMutableRawPointer {
        precondition(descriptor >= 0 && Int(descriptor) < capacity, "descriptor \(descriptor) past RLIMIT_NOFILE")
        return base + Int(descriptor) * Self.slotSize
    }

    private func state(_ descriptor: Int32) -> UnsafeMutablePointer<Atomic<UInt32>> {
        slot(descriptor).assumingMemoryBound(to: Atomic<UInt32>.self)
    }

    /// Writes the slot of `record.descriptor`; the state word last.
    package func record(_ record: Record) {
        let at = slot(record.descriptor)
        at.storeBytes(of: UInt32(record.shard), toByteOffset: 4, as: UInt32.self)
        at.storeBytes(of: record.device, toByteOffset: 8, as: UInt64.self)
        at.storeBytes(of: record.inode, toByteOffset: 16, as: UInt64.self)
        at.storeBytes(of: record.range.lowerBound, toByteOffset: 24, as: UInt64.self)
        at.storeBytes(of: record.range.upperBound, toByteOffset: 32, as: UInt64.self)
        at.storeBytes(of: record.since.nanoseconds, toByteOffset: 40, as: UInt64.self)
        at.storeBytes(of: record.check, toByteOffset: 48, as: UInt64.self)
        at.storeBytes(of: record.pid, toByteOffset: 56, as: Int32.self)
        state(record.descriptor).pointee.store(1, ordering: .releasing)
    }

    /// Lends a slot as the buffer for one read of a group, so that the kernel itself puts the event into the journal.
    /// `number` is the group's descriptor, which no event can have.
    package func withBuffer<Value>(
        at number: Int32, shard: Int, _ body: (UnsafeMutableRawBufferPointer) throws(SystemError) -> Value
    ) throws(SystemError) -> Value {
        slot(number).initializeMemory(as: UInt8.self, repeating: 0, count: Self.slotSize)
        note(0, of: shard, at: number)
        // An older worker takes this for an event, and clears it. Otherwise it could outlive the events it describes.
        state(number).pointee.store(1, ordering: .sequentiallyConsistent)
        defer { clear(number) }
        return try body(buffer(number))
    }

    private func buffer(_ number: Int32) -> UnsafeMutableRawBufferPointer {
        UnsafeMutableRawBufferPointer(start: slot(number) + Self.bufferOffset, count: Self.slotSize - Self.bufferOffset)
    }

    /// Records the events that a dead process had only in its read buffers. Returns the numbers of all pending events.
    package func recover() throws(SystemError) -> [Int32] {
        let slots: [Record] = try usedSlots()
        var numbers: [Int32] = slots.filter { !$0.isBuffer }.map(\.descriptor)
        for slot in slots where slot.isBuffer {
            Group.forEachEvent(in: UnsafeRawBufferPointer(buffer(slot.descriptor))) { event in
                guard (0..<capacity).contains(Int(event.descriptor)), !isPending(event.descriptor) else { return }
                record(
                    Record(
                        descriptor: event.descriptor, shard: slot.shard, device: 1, inode: 0,
                        range: event.range ?? 0..<UInt64.max, since: .now, pid: event.pid))
                numbers.append(event.descriptor)
            }
            clear(slot.descriptor)
        }
        return numbers
    }

    /// Writes a kernel's number into a place that has no event, for `highestDevices`.
    func note(_ device: UInt64, of shard: Int, at descriptor: Int32) {
        slot(descriptor).storeBytes(of: UInt32(shard), toByteOffset: 4, as: UInt32.self)
        slot(descriptor).storeBytes(of: device, toByteOffset: 8, as: UInt64.self)
    }

    /// Notes that the event with this number is answered.
    package func clear(_ descriptor: Int32) { state(descriptor).pointee.store(0, ordering: .releasing) }

    /// Removes every trace of a shard's events, answered or not. No other thread may use the journal meanwhile.
    package func erase(shard: Int) throws(SystemError) {
        try file.contents(limit: capacity * Self.slotSize).withUnsafeBytes { raw in
            for number in 0..<raw.count / Self.slotSize
            where raw.loadUnaligned(fromByteOffset: number * Self.slotSize + 8, as: UInt64.self) != 0
                && raw.loadUnaligned(fromByteOffset: number * Self.slotSize + 4, as: UInt32.self) == shard
            {
                clear(Int32(number))
                note(0, of: shard, at: Int32(number))
            }
        }
    }

    func isPending(_ descriptor: Int32) -> Bool { state(descriptor).pointee.load(ordering: .acquiring) == 1 }

    /// All events that were not answered, by number. An event without a time, from an older working process, counts
    /// from now. The journal is read by system call: reading through the mapping would allocate every page of a mostly
    /// empty file.
    package func pending() throws(SystemError) -> [Record] { try usedSlots().filter { !$0.isBuffer } }

    private func usedSlots() throws(SystemError) -> [Record] {
        var reader = try file.contents(limit: capacity * Self.slotSize)[...]
        var out: [Record] = []
        let now = Monotonic.now
        for number in 0..<Int32(capacity) {
            let slot = reader.prefix(Self.slotSize)
            reader = reader.dropFirst(Self.slotSize)
            let record = slot.withUnsafeBytes { Self.record(number, in: $0, now: now) }
            if let record { out.append(record) }
        }
        return out
    }

    /// The highest number in the field `device` of any event that was ever recorded, by `shard`.
    func highestDevices() throws(SystemError) -> [Int: UInt64] {
        try file.contents(limit: capacity * Self.slotSize).withUnsafeBytes { raw in
            var highest: [Int: UInt64] = [:]
            for slot in stride(from: 0, to: raw.count - Self.slotSize + 1, by: Self.slotSize) {
                let device = raw.loadUnaligned(fromByteOffset: slot + 8, as: UInt64.self)
                if device == 0 { continue }
                let shard = Int(raw.loadUnaligned(fromByteOffset: slot + 4, as: UInt32.self))
                highest[shard] = max(highest[shard] ?? 0, device)
            }
            return highest
        }
    }

    /// The event with this number, which is pending.
    subscript(number: Int32) -> Record? {
        Self.record(number, in: UnsafeRawBufferPointer(start: slot(number), count: Self.slotSize), now: .now)
    }

    private static func record(_ number: Int32, in raw: UnsafeRawBufferPointer, now: Monotonic) -> Record? {
        guard raw.loadUnaligned(as: UInt32.self) == 1 else { return nil }
        let start = raw.loadUnaligned(fromByteOffset: 24, as: UInt64.self)
        var record = Record(
            descriptor: number, shard: Int(raw.loadUnaligned(fromByteOffset: 4, as: UInt32.self)),
            device: raw.loadUnaligned(fromByteOffset: 8, as: UInt64.self),
            inode: raw.loadUnaligned(fromByteOffset: 16, as: UInt64.self),
            range: start..<max(start, raw.loadUnaligned(fromByteOffset: 32, as: UInt64.self)),
            since: Monotonic(nanoseconds: raw.loadUnaligned(fromByteOffset: 40, as: UInt64.self)),
            pid: raw.loadUnaligned(fromByteOffset: 56, as: Int32.self))
        if raw.loadUnaligned(fromByteOffset: 48, as: UInt64.self) != record.check {
            (record.since, record.pid) = (now, 0)
        }
        return record
    }
}
