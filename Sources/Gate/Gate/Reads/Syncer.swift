import ChunkCore
import LinuxSystem
import Synchronization

/// Makes chunks durable in batches, on a thread that no reader waits for, and unmarks complete blobs.
final class Syncer: Sendable {
    private struct State {
        var dirtySince: Monotonic?
        var urgent = false
        /// Whether the next sync is awaited or timed, and so must not be paced.
        var isHurried: Bool = false
        var completions: [@Sendable () -> Void] = []
    }

    /// Time from the first write to the sync. A power cut costs at most the chunks of this time, which are fetched
    /// again.
    private static let delayMilliseconds = 2000
    private static let maxCompletions = 4096
    /// Called with a complete blob whose layer is not proven.
    let onAttested = Mutex<@Sendable (OpenBlob) -> Void>({ _ in })
    private let state = Monitor(State())
    private let blobs: BlobTable
    private let counters: GateCounters
    private let outbox: Outbox
    private let log: GateLog

    init(blobs: BlobTable, counters: GateCounters, outbox: Outbox, log: GateLog) {
        self.blobs = blobs
        self.counters = counters
        self.outbox = outbox
        self.log = log
    }

    func start() throws(SystemError) {
        try Thread.start("sync") { [self] in
            while true {
                let work: State = waitForWork()
                for open in blobs.all { sync(open, isPaced: !work.isHurried) }
                for completion in work.completions { completion() }
            }
        }
    }

    /// Notes that a chunk was written. `complete`: it was the last one of its blob.
    func wrote(complete: Bool) {
        let first = state.withLock { state in
            defer { if state.dirtySince == nil { state.dirtySince = .now } }
            return state.dirtySince == nil
        }
        // Waking the thread costs a system call, so it is woken only for the first chunk and for a complete blob.
        if first || complete { state.update { if complete { $0.urgent = true } } }
    }

    /// Syncs the chunks that were written without the usual delay.
    func hurry() {
        state.update { state in
            guard state.dirtySince != nil else { return }
            state.urgent = true
            state.isHurried = true
        }
    }

    /// Syncs without delay, and calls `completion` afterwards. False when too many wait for that.
    func hurry(then completion: @escaping @Sendable () -> Void) -> Bool {
        state.update { state in
            guard state.completions.count < Self.maxCompletions else { return false }
            (state.dirtySince, state.urgent) = (state.dirtySince ?? .now, true)
            state.isHurried = true
            state.completions.append(completion)
            return true
        }
    }

    /// Returns the requests for the sync that is due.
    private func waitForWork() -> State {
        var due: Monotonic?
        var work = State()
        while true {
            let ready: Bool? = state.wait(until: due) { state in
                guard let since = state.dirtySince else { return nil }
                let end = since.adding(milliseconds: Self.delayMilliseconds)
                if due == nil && !state.urgent {
                    due = end
                    return false
                }
                guard state.urgent || Monotonic.now >= end else { return nil }
                work = exchange(&state, with: State())
                return true
            }
            if ready == true { return work }
        }
    }

    /// Syncs now every blob that has something to sync. A sync that another thread has begun is over when this returns.
    func syncAll() { for open in blobs.all { sync(open) } }

    /// Syncs one blob now, if it has something to sync.
    func sync(_ open: OpenBlob, isPaced: Bool = false) {
        do throws(StoreError) {
            if isPaced { try open.blob.writeBack { !state.withLock { $0.isHurried } } }
            switch try open.blob.sync() {
            case .fullyCached: markFullyCached(open)
            case .postponed: wrote(complete: false)
            case .clean, .synced: break
            }
        } catch {
            counters.add(.syncErrors)
            // chunkd takes all chunks that it brought for resident, so it must hear which ones are gone.
            outbox.sendResidency(of: open)
            log.log(
                .error, "sync failed: chunks written since the last successful sync are discarded",
                ["blob": "\(open.blob.key.blob)", "error": "\(error)"])
        }
    }

    /// Takes the mark off a complete blob.
    func markFullyCached(_ open: OpenBlob) {
        if open.blob.isAttested { return onAttested.withLock { $0 }(open) }
        if open.copied.deferUnmarking() { return }
        do throws(SystemError) {
            try open.mark.removeIfComplete()
            counters.add(.graduations)
            log.log(.info, "blob complete, mark removed", ["blob": "\(open.blob.key.blob)"])
        } catch {
            log.log(.warning, "mark not removed", ["blob": "\(open.blob.key.blob)", "error": "\(error)"])
        }
    }
}
