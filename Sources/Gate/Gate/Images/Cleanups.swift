import ChunkCore
import LinuxSystem
import Synchronization

/// Does the slow end of removals without `ImageAdmin.turn`, such as freeing the space of a large file. Only requests
/// that have left such work wait for it. The caller holds the turn.
final class Cleanups: Sendable {
    private let turn: ImageTurn
    private let thread = WorkerPool("admin-cleanup", threads: 1...1, capacity: 4096)
    private let added = Atomic<Int>(0)

    init(turn: ImageTurn) { self.turn = turn }

    func start() throws(SystemError) { try thread.start() }

    /// Queues a job, which begins after the caller has released the turn. False when too many wait.
    func add(_ job: @escaping @Sendable () -> Void) -> Bool {
        added.wrappingAdd(1, ordering: .relaxed)
        return thread.add { [turn] in
            turn.withLock { _ in }
            job()
        }
    }

    /// Carries out a request, and replies when the jobs that it has added are done.
    func reply(
        to request: () throws(StoreError) -> GateProtocol.Event,
        with send: @escaping @Sendable (GateProtocol.Event) -> Void
    ) throws(StoreError) {
        let before: Int = added.load(ordering: .relaxed)
        let event: GateProtocol.Event = try request()
        if added.load(ordering: .relaxed) == before || !thread.add({ send(event) }) { send(event) }
    }
}
