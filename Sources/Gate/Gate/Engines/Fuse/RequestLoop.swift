import ChunkCore
import LinuxSystem
import ReadInterception
import Synchronization

/// Gives reads that came through FUSE to the shards of their blobs.
final class ReadRouter: Sendable {
    /// The blobs by the inode numbers of their files.
    let blobs: Mutex<[UInt64: OpenBlob]> = Mutex([:])
    let counters: GateCounters

    init(counters: GateCounters) { self.counters = counters }

    func route(_ read: FuseRead, of answers: any ReaderAnswers) {
        let access = PendingAccess(read.number, of: answers)
        let found = read.parts.compactMap { part in
            blobs.withLock { $0[part.inode] }.map { (open: $0, range: part.range) }
        }
        guard found.count == read.parts.count else {
            counters.add(.strayEvents)
            counters.add(.denied)
            return access.deny(.io)
        }
        counters.add(read.since == nil ? .events : .adopted)
        func route(_ access: consuming PendingAccess, _ part: (open: OpenBlob, range: Range<UInt64>)) {
            part.open.shard.decide(access, part.open.blob.inode, part.range, since: read.since, pid: read.thread)
        }
        if found.count == 1 { return route(access, found[0]) }
        let joint = JointAccess(access, count: found.count) {
            found.allSatisfy { $0.open.blob.resident.containsAll($0.open.blob.boundaries.chunks(covering: $0.range)) }
        }
        for (number, part) in found.enumerated() { route(PendingAccess(Int32(number), of: joint), part) }
    }
}

/// The threads that take reads of device files. Each request wakes one of them, so several can copy bytes at once.
/// chunkd may hear of first accesses in another order than the kernel made them, but only within the requests that are
/// under way at one time. An access trace loses nothing by this.
final class RequestLoop: ReaderLoop {
    private let files: DeviceFiles
    private let router: ReadRouter
    private let threads: [LoopThread]
    private let isAborted = Atomic(false)

    /// These threads are permanent and mostly copy, so a quarter of the CPUs is enough.
    private static let threadCount: Int = max(4, min(Processors.usable / 4, 16))

    init(_ files: DeviceFiles, router: ReadRouter) {
        (self.files, self.router) = (files, router)
        threads = (0..<Self.threadCount).map { LoopThread("reads-\($0)") }
    }

    func start(log: GateLog) throws(SystemError) {
        for thread in threads {
            try thread.start(bufferSize: FuseChannel.bufferSize) { [self] buffer in
                do throws(SystemError) {
                    if let read = try files.next(into: buffer) { router.route(read, of: files) }
                } catch  where AbortedConnection.isEnd(error) {
                    _ = thread.stop()
                    if !isAborted.exchange(true, ordering: .relaxed) { AbortedConnection.replaceWorker(log: log) }
                } catch {
                    // The loop goes on after any other error, since it may pass.
                    router.counters.add(.denied)
                    log.log(.error, "a read of a device file failed", ["error": "\(error)"])
                }
            }
        }
    }

    func stop() -> Bool { threads.reduce(true) { $1.stop() && $0 } }

    func takeOver(_ leftovers: JournalLeftovers) {
        for read in files.takeOver(leftovers) { router.route(read, of: files) }
    }
}
