import ChunkCore
import Concurrency
import LinuxSystem
import OCISpec
import RegistryClient

/// Passes the objects whose digests are known to `RegistryClient.fileIntake`, while others are still being read.
/// Thread-safe.
final class FinishedObjects: Sendable {
    typealias Batch = [(object: BucketObject, digest: Digest)]

    private enum Phase { case idle, adding, draining }

    private struct State {
        /// The objects that have not been added yet, by id.
        var unknown: [Digest: BucketObject]
        var waiting: Batch = []
        var shared: [Digest] = []
        var phase: Phase = .idle
    }

    /// A batch ends with the object that reaches this size. Nodes that lag behind then work on the same large file, and
    /// request fewer pieces at once from the one node that has it.
    private static let batchSize: UInt64 = 256 << 20

    private let state: Monitor<State>
    private let changed = Signal()

    init(of objects: [BucketObject]) {
        state = Monitor(State(unknown: Dictionary(objects.map { ($0.id, $0) }) { first, _ in first }))
    }

    /// The ids of the objects that this node can send to its peers.
    var shared: [Digest] { state.withLock { $0.shared } }

    /// Whether more may be shared soon.
    var isStoring: Bool { state.withLock { $0.phase != .idle } }

    /// - Parameter digests: by object id. Those that were added before are ignored.
    func add(_ digests: [Digest: Digest]) {
        state.withLock { state in
            for (id, digest) in digests.sorted(by: { $0.key < $1.key }) {
                if let object = state.unknown.removeValue(forKey: id) { state.waiting.append((object, digest)) }
            }
        }
        changed.wake()
    }

    /// Runs `body`, which adds the objects, and returns once they are stored.
    /// - Parameter record: makes objects readable by their digests.
    func storing<Value>(
        _ body: () async throws -> Value, record: @escaping @Sendable (Batch) async -> Void
    ) async throws -> Value {
        guard let intake = RegistryClient.fileIntake else { return try await body() }
        state.withLock { $0.phase = .adding }
        defer { state.withLock { $0.phase = .idle } }
        return try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask { [self] in
                // The model's own pull gets the remaining files, or reports why it cannot.
                await tolerating("cannot store a model's first files") {
                    while let batch = await next() {
                        await record(batch)
                        let files = batch.map { FileList.File(path: $0.id.hex, size: $0.size, digest: $1) }
                        try await intake.store(try FetchedManifest(try FileList(files: files, annotations: [:])))
                        state.withLock { $0.shared += batch.map(\.object.id) }
                    }
                }
            }
            let value = try await body()
            state.withLock { $0.phase = .draining }
            changed.wake()
            try await group.waitForAll()
            return value
        }
    }

    private func next() async -> Batch? {
        guard await changed.wait(until: { state.withLock { !$0.waiting.isEmpty || $0.phase == .draining } }) else {
            return nil
        }
        return state.withLock { state in
            var (count, size) = (0, UInt64(0))
            while count < state.waiting.count, size < Self.batchSize {
                size += state.waiting[count].object.size
                count += 1
            }
            defer { state.waiting.removeFirst(count) }
            return count == 0 ? nil : Array(state.waiting.prefix(count))
        }
    }
}
