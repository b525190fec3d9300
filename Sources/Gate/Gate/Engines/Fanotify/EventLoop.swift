import ChunkCore
import Glibc
import LinuxSystem
import ReadInterception

/// The one thread that reads the events of a shard's fanotify group. More threads make a single reader slower
/// (docs/internals/kernel.md, law 14).
final class EventLoop: ReaderLoop {
    /// The longest wait of an event of an unknown file, since the registries of other images may be down.
    private static let unidentifiedSeconds: UInt32 = 5

    private let shard: Shard
    private let group: Group
    private let answers: GroupAnswers
    private let journal: AccessJournal
    private let counters: GateCounters
    private let ownPid = getpid()
    private let thread: LoopThread

    init(_ shard: Shard, _ group: Group, journal: AccessJournal, counters: GateCounters) {
        (self.shard, self.group, self.journal, self.counters) = (shard, group, journal, counters)
        answers = GroupAnswers(group, journal)
        thread = LoopThread("shard-\(shard.number)")
    }

    /// An event that was read and recorded.
    private struct Taken {
        let event: Group.Event
        /// The file that is read; nil when it cannot be identified, and then the reader is denied.
        let identity: FileIdentity?
        var range: Range<UInt64> { event.range ?? 0..<UInt64.max }
    }

    func start(log: GateLog) throws(SystemError) {
        try thread.start(bufferSize: Group.bufferSize) { [self] buffer in
            do throws(SystemError) { try take(buffer) } catch {
                // With EMFILE the kernel has denied the event that it could not open (law 11). The loop goes on after
                // any error, since it may pass.
                counters.add(.denied)
                log.log(.error, "reading fanotify group failed", ["shard": "\(shard.number)", "error": "\(error)"])
            }
        }
    }

    func stop() -> Bool { thread.stop() }

    private func take(_ spare: UnsafeMutableRawBufferPointer) throws(SystemError) {
        let batch: [Taken]
        do throws(SystemError) {
            batch = try journal.withBuffer(at: group.file.descriptor, shard: shard.number, read(into:))
        } catch  where error.errno == EINVAL {
            // A later kernel may have longer events.
            batch = try read(into: spare)
        }
        for taken in batch { handle(taken) }
    }

    private func read(into buffer: UnsafeMutableRawBufferPointer) throws(SystemError) -> [Taken] {
        let count = try group.read(into: buffer)
        // All events are recorded before the first is decided, so that none is lost if the process dies in between.
        let now = Monotonic.now
        var batch: [Taken] = []
        Group.forEachEvent(in: UnsafeRawBufferPointer(rebasing: buffer[..<count])) { event in
            if event.descriptor >= 0 { batch.append(record(event, now: now)) }
        }
        return batch
    }

    private func record(_ event: Group.Event, now: Monotonic) -> Taken {
        let file = tolerating("cannot identify the file of a read") { try FileIdentity(descriptor: event.descriptor) }
        let taken = Taken(event: event, identity: file)
        if let identity = taken.identity {
            journal.record(
                .init(
                    descriptor: event.descriptor, shard: shard.number, device: identity.device, inode: identity.inode,
                    range: taken.range, since: now, pid: event.pid))
        }
        return taken
    }

    private func handle(_ taken: Taken) {
        counters.add(.events)
        let access = PendingAccess(taken.event.descriptor, of: answers)
        guard let identity = taken.identity else {
            access.deny(.io)
            return counters.add(.denied)
        }
        let isOwn: Bool = taken.event.pid == ownPid
        if let open = shard[identity], open.proof.note(taken.range, isOwn: isOwn) { return access.deny(.io) }
        if isOwn {
            // This is a bug in chunkgate. The read is allowed, since waiting for ourselves would be a deadlock. Every
            // test requires this counter to be 0.
            counters.add(.selfEvents)
            return access.allow()
        }
        shard.decide(access, identity, taken.range, since: nil, pid: taken.event.pid)
    }

    /// Takes over the events that a predecessor has read and not answered. Numbers that it recorded are taken over. All
    /// others are denied, so that none can be mistaken for an event of ours (docs/internals/kernel.md, law 5).
    func takeOver(_ leftovers: JournalLeftovers) {
        let own = leftovers.pending.filter { $0.shard == shard.number }
        let known = Set(own.map(\.descriptor))
        for number in Int32(0)..<Int32(journal.capacity) where !known.contains(number) {
            if group.answer(number, .deny(.io)) { counters.add(.staleDenied) }
        }
        for record in own {
            counters.add(.adopted)
            guard record.isIdentified else {
                decideUnidentified(record)
                continue
            }
            shard.decide(
                PendingAccess(record.descriptor, of: answers),
                FileIdentity(device: record.device, inode: record.inode), record.range, since: record.since,
                pid: record.pid)
        }
    }

    /// The event is for one of the group's marked files, so the reader may continue once all of them have its range.
    private func decideUnidentified(_ record: AccessJournal.Record) {
        let access = PendingAccess(record.descriptor, of: answers)
        let inodes: [UInt64]? = tolerating("cannot list the marks of a group") { try group.markedInodes() }
        // An empty list could mean that the kernel has changed its format.
        guard let inodes, !inodes.isEmpty, let marked: [OpenBlob] = shard.blobs(withInodes: inodes) else {
            counters.add(.staleDenied)
            return access.deny(.io)
        }
        let hasRange: @Sendable (OpenBlob) -> Bool = {
            $0.blob.resident.containsAll($0.blob.boundaries.chunks(covering: record.range))
        }
        let lacking: [OpenBlob] = marked.filter { !hasRange($0) }
        guard !lacking.isEmpty else { return access.allow() }
        let joint = JointAccess(access, count: lacking.count) { marked.allSatisfy(hasRange) }
        for (number, open) in lacking.enumerated() {
            // Without the reader's pid, since a timeout of another image must not count against it.
            shard.decide(PendingAccess(Int32(number), of: joint), open.blob.inode, record.range, since: nil, pid: 0)
        }
        tolerating("cannot limit the wait of a read") {
            try Thread.start("unidentified") { [counters] in
                sleep(Self.unidentifiedSeconds)
                if joint.cancel() { counters.add(.staleDenied) }
            }.detach()
        }
    }
}
