import ChunkCore
import Glibc
import ImageFormat
import LinuxSystem
import Synchronization

/// Builds, syncs and removes the skeletons that give containers small inode numbers on one device:
/// docs/internals/formats/snapshots.md, "Skeletons". Thread-safe.
final class Skeletons: Sendable {
    private enum Job: Hashable {
        case test
        case build(SkeletonName)
    }

    private struct Waiter {
        var jobs: Set<Job>
        let resume: @Sendable () -> Void
    }

    private struct Failure {
        /// The builds that began and failed.
        var builds: Int = 0
        var retry: Monotonic = .now
    }

    private struct State {
        /// Of the layers and images that containerd has.
        var sources: [SkeletonName: SkeletonFiles.Source] = [:]
        var running: Set<Job> = []
        /// The running builds that have a thread.
        var begun: Set<SkeletonName> = []
        var failures: [SkeletonName: Failure] = [:]
        var waiters: [Waiter] = []
        /// Nil until a test has given an answer.
        var isSupported: Bool?
        /// Complete skeletons that a power cut could still damage, and since when. Only these are used without a sync.
        var unsynced: [SkeletonName: Monotonic] = [:]
        var isSyncing: Bool = false
        /// Skeletons to be removed as soon as no overlay can have them, with their file systems.
        var released: [SkeletonName: Digest] = [:]
    }

    /// Limit of inodes that a caller who must not wait does wait for: 50,000 × 45 µs = 2.3 s of CPU.
    private static let maxUrgentInodes: UInt64 = 50_000
    /// Limit of a bootstrap that is held in memory beside many others: 16 threads × 16 MiB, and two of up to 1 GiB.
    private static let maxSharedBytes: UInt64 = 16 << 20
    /// After a build that began and failed. A container in a crash loop asks twice at each start.
    private static let backoff = Backoff(first: .seconds(60), limit: .seconds(3600))

    let drafts: SkeletonDrafts
    private let store: Store
    private let files: SkeletonFiles
    private let cleanups: Cleanups
    private let counters: GateCounters
    private let log: GateLog
    private let inodes: InodeBudget
    /// Shared among images. Work for no image has the requester nil.
    private let pool = FairPool<Digest?>("skeletons", threads: 16)
    private let largePool = FairPool<Digest?>("big-skeleton", threads: 2)
    private let state = Monitor(State())

    init(store: Store, trash: SnapshotTrash, cleanups: Cleanups, counters: GateCounters, log: GateLog) {
        self.cleanups = cleanups
        self.store = store
        self.counters = counters
        self.log = log
        files = SkeletonFiles(records: store.records, trash: trash)
        inodes = InodeBudget(at: store.directory.root)
        drafts = SkeletonDrafts(files: files, inodes: inodes)
    }

    /// Takes over what an earlier process has left. It must precede the first mount.
    func load() {
        let links = LayerLinks(store.directory)
        for name in files.sweep() {
            let found: SkeletonRecord?
            do throws(SystemError) { found = try files.record(of: name) } catch {
                ToleratedErrors.note("cannot read a skeleton", error)
                continue
            }
            // If its layer is still in the kernel, the disk was not lost since the skeleton was written.
            guard let record: SkeletonRecord = found,
                record.isSynced || (record.boot == files.boot && store.live.isAlive(record.image))
            else {
                tolerating("cannot remove a skeleton") { try files.remove(name) }
                continue
            }
            var isNeeded: Bool = Directory.exists(store.directory.image(record.image))
            if case .layer(let id) = name { isNeeded = links.image(of: id) == record.image }
            state.withLock { state in
                if !record.isSynced { state.unsynced[name] = .now }
                if !isNeeded { state.released[name] = record.image }
            }
        }
    }

    // MARK: Building

    /// Notes a file system that is mounted for containerd.
    func note(_ image: StoredImage, as name: SkeletonName) {
        let source = SkeletonFiles.Source(
            image: image.digest, bootstrap: image.digests.bootstrap, bootstrapSize: image.bootstrapSize,
            devices: image.blobs.map(\.boundaries.rawSize), requester: store.name(of: image.digest),
            layer: image.layers.first?.key.blob)
        state.withLock { state in
            state.sources[name] = source
            state.released[name] = nil
        }
    }

    /// Has the skeletons of these layers begun as soon as their tar headers arrive.
    func expect(_ layers: [Digest]) {
        if state.withLock({ $0.isSupported != false }) { drafts.expect(layers) }
    }

    /// Begins to build a skeleton, unless it exists.
    func begin(_ name: SkeletonName) { require([name], mayWait: false) { _ in } }

    /// Builds the skeletons that do not exist, and then calls `answer`, on any thread.
    func require(
        _ names: [SkeletonName], mayWait: Bool, _ answer: @escaping @Sendable (GateProtocol.SkeletonState) -> Void
    ) {
        let isSupported: Bool? = state.withLock { $0.isSupported }
        guard isSupported != false else { return answer(.unsupported) }
        let missing: [SkeletonName] = names.filter { record(of: $0) == nil }
        let sources: [SkeletonFiles.Source] = state.withLock { state in missing.compactMap { state.sources[$0] } }
        let count: UInt64 = sources.reduce(0) { $0 + files.inodeCount(of: $1.image) }
        let tests: [Job] = isSupported == nil ? [.test] : []
        let builds: [Job] = missing.map(Job.build)
        (tests + builds).forEach(start)
        after(mayWait || count <= Self.maxUrgentInodes ? tests + builds : tests) { [self] in
            switch state.withLock({ $0.isSupported }) {
            case false?: answer(.unsupported)
            case true? where missing.allSatisfy({ record(of: $0) != nil }): answer(.ready)
            default: answer(.missing)
            }
        }
    }

    /// Calls `resume`, on any thread, when a skeleton is not being built.
    func afterBuild(of name: SkeletonName, _ resume: @escaping @Sendable () -> Void) { after([.build(name)], resume) }

    /// The disk space of a skeleton; 0 if there is none.
    func bytes(of name: SkeletonName) -> UInt64 { record(of: name)?.bytes ?? 0 }

    func inodeCount(of image: Digest) -> UInt64 { files.inodeCount(of: image) }

    /// The files of a mounted layer or image.
    func tree(of name: SkeletonName) throws -> BootstrapTree {
        guard let source = state.withLock({ $0.sources[name] }) else { throw SystemError(ENOENT, "find", "\(name)") }
        return try files.tree(of: source)
    }

    /// Nil unless the skeleton may be used.
    private func record(of name: SkeletonName) -> SkeletonRecord? {
        tolerating("cannot read a skeleton") { try readRecord(of: name) }
    }

    private func readRecord(of name: SkeletonName) throws(SystemError) -> SkeletonRecord? {
        // In this order, since a sync changes the record first.
        let known = state.withLock { (source: $0.sources[name], isUnsynced: $0.unsynced[name] != nil) }
        guard let record: SkeletonRecord = try files.record(of: name), record.isSynced || known.isUnsynced else {
            return nil
        }
        return record.bootstrap == known.source?.bootstrap && record.image == known.source?.image ? record : nil
    }

    private func after(_ jobs: [Job], _ resume: @escaping @Sendable () -> Void) {
        let waits: Bool = state.withLock { state in
            let running: Set<Job> = state.running.intersection(jobs)
            if !running.isEmpty { state.waiters.append(Waiter(jobs: running, resume: resume)) }
            return !running.isEmpty
        }
        if !waits { resume() }
    }

    private func start(_ job: Job) {
        guard state.withLock({ $0.running.insert(job).inserted }) else { return }
        var source: SkeletonFiles.Source?
        if case .build(let name) = job { source = state.withLock { $0.sources[name] } }
        let isLarge: Bool = (source?.bootstrapSize ?? 0) > Self.maxSharedBytes
        (isLarge ? largePool : pool).add(for: source?.requester) { [self] in
            switch job {
            case .test: test()
            case .build(let name): build(name)
            }
            let done: [Waiter] = state.withLock { state in
                state.running.remove(job)
                for index in state.waiters.indices { state.waiters[index].jobs.remove(job) }
                defer { state.waiters.removeAll(where: \.jobs.isEmpty) }
                return state.waiters.filter(\.jobs.isEmpty)
            }
            for waiter in done { waiter.resume() }
        }
    }

    private func test() {
        guard state.withLock({ $0.isSupported == nil }) else { return }
        do {
            let reason: String? = try files.test()
            state.withLock { $0.isSupported = reason == nil }
            if let reason {
                counters.add(.skeletonsUnsupported)
                return log.log(.warning, "no skeletons: containers see one device per layer", ["reason": reason])
            }
        } catch { return log.log(.warning, "skeletons cannot be tested now", ["error": "\(error)"]) }
        do throws(SystemError) { try SkeletonTest.allowLongRedirects() } catch {
            log.log(.info, "containers cannot rename or link files with very long paths", ["error": "\(error)"])
        }
    }

    private func build(_ name: SkeletonName) {
        let source: SkeletonFiles.Source? = state.withLock { state in
            state.begun.insert(name)
            return state.failures[name].map { $0.retry > .now } == true ? nil : state.sources[name]
        }
        defer { state.withLock { _ = $0.begun.remove(name) } }
        guard let source else { return }
        let draft: SkeletonDraft? = source.layer.flatMap(drafts.take)
        defer { if let draft { drafts.remove(draft) } }
        let drafted: (path: String, content: SkeletonDraft.Content)? = draft.flatMap { draft in
            draft.stop().map { (draft.path, $0) }
        }
        do {
            // A build removes what is there, which containers may be using if it is only unreadable.
            guard try readRecord(of: name) == nil else { return }
            try files.requireSpace()
            let count: UInt64 = files.inodeCount(of: source.image)
            try inodes.reserve(count - min(count, drafted?.content.count ?? 0), for: name)
        } catch { return noteFailure(of: name, error, hasBegun: false) }
        defer { inodes.release(name) }
        do {
            do { try write(name, from: source, draft: drafted) } catch  where drafted != nil && isWanted(name) {
                try write(name, from: source, draft: nil)
            }
        } catch { noteFailure(of: name, error, hasBegun: true) }
    }

    private func isWanted(_ name: SkeletonName) -> Bool {
        state.withLock { $0.sources[name] != nil && $0.isSupported != false }
    }

    private func write(
        _ name: SkeletonName, from source: SkeletonFiles.Source, draft: (path: String, content: SkeletonDraft.Content)?
    ) throws {
        let began: Monotonic = .now
        let outcome: SkeletonWriter.Outcome = try files.build(name, from: source, draft: draft) { [self] in
            guard isWanted(name) else { throw SystemError(ECANCELED, "build") }
            try inodes.spend(UInt64(SkeletonWriter.batch), for: name)
        }
        state.withLock { state in
            state.unsynced[name] = .now
            state.failures[name] = nil
        }
        var fields: KeyValuePairs<String, String> = [
            "name": "\(name)", "milliseconds": "\(Monotonic.now.milliseconds(since: began))",
            "drafted": "\(outcome.drafted)",
        ]
        if let reason: SystemError = outcome.firstRefusal {
            counters.add(.skeletonOmissions, outcome.omitted)
            fields = ["name": "\(name)", "omitted": "\(outcome.omitted)", "reason": "\(reason)"]
        }
        log.log(.info, "skeleton built", fields)
    }

    /// A refusal costs nothing, so the next request checks again, and only the first is reported.
    private func noteFailure(of name: SkeletonName, _ error: any Error, hasBegun: Bool) {
        // A canceled skeleton may be wanted again by now, and the next request builds it.
        guard (error as? SystemError)?.errno != ECANCELED else { return }
        let isReported: Bool = state.withLock { state in
            guard state.sources[name] != nil, state.isSupported != false else { return false }
            var failure: Failure = state.failures[name] ?? Failure()
            if hasBegun {
                failure.builds += 1
                let delay: Duration = Self.backoff.delay(afterFailures: failure.builds)
                failure.retry = .now.adding(milliseconds: Int(delay / .milliseconds(1)))
            }
            return state.failures.updateValue(failure, forKey: name) == nil || hasBegun
        }
        guard isReported, let image: Digest = state.withLock({ $0.sources[name]?.requester }) else { return }
        counters.add(.skeletonErrors)
        log.log(.warning, "skeleton not built", ["name": "\(name)", "image": "\(image)", "error": "\(error)"])
    }

    // MARK: Syncing and removing

    /// Removes a skeleton that containerd no longer needs, now or when its file system has ended.
    func release(_ name: SkeletonName) {
        let isWriting: Bool = state.withLock { state in
            state.failures[name] = nil
            guard let source = state.sources.removeValue(forKey: name), state.begun.contains(name) else { return false }
            state.released[name] = source.image
            return true
        }
        if isWriting { return removeAfterBuild(name) }
        let record: SkeletonRecord? = tolerating("cannot read a skeleton") { try files.record(of: name) }
        guard let image: Digest = record?.image else { return }
        state.withLock { $0.released[name] = image }
        removeIfUnused(name, of: image)
    }

    /// A canceled build ends within one batch. If it hangs on a frozen disk, or the queue is full, `maintain` removes
    /// its skeleton.
    private func removeAfterBuild(_ name: SkeletonName) {
        _ = cleanups.add { [self] in
            let ended = Monitor(false)
            afterBuild(of: name) { ended.update { $0 = true } }
            _ = ended.wait(until: Monotonic.now.adding(milliseconds: 5000)) { $0 ? true : nil }
            cleanups.turn.withLock { _ in
                if let image: Digest = state.withLock({ $0.released[name] }) { removeIfUnused(name, of: image) }
            }
        }
    }

    private func removeIfUnused(_ name: SkeletonName, of image: Digest) {
        guard !state.withLock({ $0.begun.contains(name) }) else { return }
        let isAlive: Bool = Directory.exists(store.directory.image(image)) && store.live.isAlive(image)
        guard !isAlive, tolerating("cannot remove a skeleton", { try files.remove(name) }) != nil else { return }
        state.withLock { state in
            state.released[name] = nil
            state.unsynced[name] = nil
        }
    }

    /// Does what no request triggers. Like `note` and `release`, it needs `ImageAdmin.turn`.
    func maintain() {
        drafts.removeUnused { Directory.exists(store.directory.layer($0).path) }
        for (name, image) in state.withLock({ $0.released }) { removeIfUnused(name, of: image) }
        guard let oldest: Monotonic = state.withLock({ $0.unsynced.values.min() }) else { return }
        let age: Int = Monotonic.now.milliseconds(since: oldest)
        guard SkeletonSync.isDue(after: age, unwritten: SkeletonSync.unwrittenBytes()) else { return }
        let due: [SkeletonName: Monotonic] = state.withLock { state in
            guard !state.isSyncing, !state.unsynced.isEmpty else { return [:] }
            state.isSyncing = true
            return state.unsynced
        }
        guard !due.isEmpty else { return }
        pool.add(for: nil) { [self] in
            let isSynced: Bool = tolerating("cannot sync skeletons") { try files.sync(Array(due.keys)) } != nil
            state.withLock { state in
                state.isSyncing = false
                for (name, time) in due where state.unsynced[name] == time {
                    state.unsynced[name] = isSynced ? nil : .now
                }
            }
        }
    }
}
