import Glibc
import LinuxSystem
import Synchronization

/// A read that waits, as an engine over FUSE gives it to the gate.
package struct FuseRead: Sendable {
    /// A part of a blob's file that the read needs.
    package struct Part: Sendable {
        package var inode: UInt64
        package var range: Range<UInt64>

        package init(inode: UInt64, range: Range<UInt64>) { (self.inode, self.range) = (inode, range) }
    }

    /// The number by which the read is answered.
    package let number: Int32
    package let parts: [Part]
    /// The reading thread; 0 when it is not known.
    package let thread: Int32
    /// The time since which it waits, for a read that an earlier process had taken.
    package let since: Monotonic?

    package init(_ held: FuseChannel.Held, _ parts: [Part], thread: Int32) {
        (number, since) = held
        (self.parts, self.thread) = (parts, thread)
    }
}

/// A file system in user space (FUSE) with one file for each blob, for EROFS to use as its devices. A read of such a
/// file waits until it is answered with bytes. This engine is for kernels without pre-content events.
///
/// It is mounted nowhere: EROFS opens its files by the descriptor of its root, and no other process can reach them.
/// When all owners of its requests are gone, every read fails (EIO). Thread-safe.
package final class DeviceFiles: ReaderAnswers {
    package let channel: FuseChannel
    /// The root directory.
    package let root: File

    private struct Served {
        var name: String
        var size: UInt64
        var data: File
    }
    private struct Table {
        var files: [UInt64: Served] = [:]
        var inodes: [String: UInt64] = [:]
    }
    private let table = Mutex(Table())
    /// Whether mounts stand on loop devices. Then threads of the kernel read, and the reader is not known.
    private let hasLoopDevices = Atomic(false)
    private let hasUnsafeShortReads = Atomic(false)

    /// The number of its channel in the journal.
    package static let channelNumber: Int = 0

    /// Adopts the file system of an earlier process.
    package init(adopting requests: File, root: File, slots: RequestSlots) {
        channel = FuseChannel(requests, number: Self.channelNumber, slots: slots)
        self.root = root
    }

    /// Makes the file system. ENOENT or ENODEV without FUSE in the kernel.
    package convenience init(slots: RequestSlots) throws(SystemError) {
        let (requests, root) = try FuseChannel.mount(source: "chunkd")
        self.init(adopting: requests, root: root, slots: slots)
        // From now on the kernel knows the attributes of the root and never asks again. The supervisor and systemd look
        // at them when they are given the descriptor (docs/internals/kernel.md, law 26), while no thread of ours
        // answers.
        try Thread.start("first-requests") { [self] in
            let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: FuseChannel.bufferSize, alignment: 16)
            defer { buffer.deallocate() }
            // The start of the file system, and the attributes.
            for _ in 0..<2 { tolerating("cannot start the device files") { try next(into: buffer) } }
        }.detach()
        _ = try Thread.aside(with: root) { () throws(SystemError) in
            try FileIdentity(descriptor: root.descriptor)
        }
    }

    // MARK: Files

    /// Offers a file under a name. `data` has its bytes where a read was allowed, and `inode` is its number.
    package func serve(_ name: String, inode: UInt64, size: UInt64, data: File) {
        table.withLock { table in
            table.files[inode] = Served(name: name, size: size, data: data)
            table.inodes[name] = inode
        }
    }

    /// Offers a file no more. Reads of it fail from now on.
    package func forget(inode: UInt64) {
        table.withLock { table in
            if let served = table.files.removeValue(forKey: inode), table.inodes[served.name] == inode {
                table.inodes[served.name] = nil
            }
        }
    }

    /// The path by which this process, and the kernel on its behalf, opens a file.
    package func path(_ name: String) -> String { "/proc/self/fd/\(root.descriptor)/\(name)" }

    /// Notes that files are under loop devices from now on.
    package func noteLoopDevices() { hasLoopDevices.store(true, ordering: .relaxed) }

    package var isUnderLoopDevices: Bool { hasLoopDevices.load(ordering: .relaxed) }

    /// Notes that EROFS would pad a short read with zeros (docs/internals/kernel.md, law 21). A request can be the second
    /// part of a read, so from now on none is ended because its reader was killed.
    package func noteUnsafeShortReads() { hasUnsafeShortReads.store(true, ordering: .relaxed) }

    // MARK: Requests

    /// Waits for a request. Returns it if it is a read, and answers all others. Nil also when `Thread.interrupt` ended
    /// the wait.
    package func next(into buffer: UnsafeMutableRawBufferPointer) throws(SystemError) -> FuseRead? {
        guard let request = try channel.next(into: buffer) else { return nil }
        guard request.code == .read, let range = request.range else {
            answerAtOnce(request)
            return nil
        }
        return FuseRead(
            try channel.hold(request, range, thread: request.thread), [.init(inode: request.node, range: range)],
            thread: reader(request.thread))
    }

    private func reader(_ thread: Int32) -> Int32 { isUnderLoopDevices ? 0 : thread }

    package func killableThread(of number: Int32) -> Int32 {
        hasUnsafeShortReads.load(ordering: .relaxed) ? 0 : channel.thread(of: number)
    }

    /// Time for which the kernel may keep attributes, in seconds: for ever, since they never change.
    private static let validity: UInt64 = 1 << 30

    private func answerAtOnce(_ request: FuseRequest) {
        guard request.wantsAnswer else { return }
        let rootNode: UInt64 = 1
        var out = FuseWriter()
        switch request.code {
        case .start:
            guard
                let start = request.start(needed: [.asyncDirectIO, .maxPages], wanted: [.asyncRead, .parallelLookups])
            else { return channel.refuse(request.unique, EPROTO) }
            return channel.answer(request.unique, start)
        case .lookup:
            let name = String(decoding: request.name, as: UTF8.self)
            let found = table.withLock { table in
                table.inodes[name].flatMap { inode in table.files[inode].map { (inode, $0.size) } }
            }
            guard request.node == rootNode, let (inode, size) = found else {
                return channel.refuse(request.unique, ENOENT)
            }
            // A name is looked up each time, since a removed blob may come back as another file.
            out.add(
                node: inode, nameFor: 0, FuseAttributes(inode: inode, mode: S_IFREG | 0o400, size: size),
                for: Self.validity)
        case .attributes where request.node == rootNode:
            out.add(FuseAttributes(inode: rootNode, mode: S_IFDIR | 0o500), for: Self.validity)
        case .attributes, .open:
            guard let size = table.withLock({ $0.files[request.node]?.size }) else {
                return channel.refuse(request.unique, ENOENT)
            }
            if request.code == .open { return channel.answer(request.unique, FuseWriter.openedDirectly) }
            out.add(FuseAttributes(inode: request.node, mode: S_IFREG | 0o400, size: size), for: Self.validity)
        case .release: break
        default: return channel.refuse(request.unique, ENOSYS)
        }
        channel.answer(request.unique, out.bytes)
    }

    package func answer(_ number: Int32, _ verdict: ReadVerdict) {
        channel.end(number, verdict) { read, _ in
            table.withLock { $0.files[read.inode]?.data }.map { .part($0, read.range) }
        }
    }

    /// Takes over the reads that an earlier process has taken and not answered. Those that the kernel sends again are not
    /// among the result.
    package func takeOver(_ leftovers: JournalLeftovers, asksAgain: Bool = true) -> [FuseRead] {
        channel.takeOver(leftovers, asksAgain: asksAgain).map {
            FuseRead(($0.descriptor, $0.since), [.init(inode: $0.inode, range: $0.range)], thread: reader($0.pid))
        }
    }
}
