import LinuxSystem
import Synchronization

/// Notices a repository that sends nothing although pieces are requested from it. One piece's silence proves nothing,
/// since on a slow link it may be waiting behind others. Copies share their observations. Thread-safe.
package struct SilenceWatch: Sendable {
    private final class Table: Sendable {
        /// By repository: the open requests, and the time of the last byte or else of the first request.
        let entries: Mutex<[String: (requests: Int, quietSince: ContinuousClock.Instant)]> = Mutex([:])
    }

    /// Passes bytes on, and notes their arrival.
    struct Sink<Base: BlobSink>: BlobSink {
        let base: Base
        let watch: SilenceWatch?
        let repository: String

        func writeAll(_ bytes: UnsafeRawBufferPointer, at offset: UInt64) throws(SystemError) {
            watch?.table.entries.withLock { $0[repository]?.quietSince = .now }
            try base.writeAll(bytes, at: offset)
        }
    }

    package let limit: Duration
    /// Whether requests fail after `limit`. Otherwise they are only observed.
    package var endsRequests: Bool = false
    private let table = Table()
    private let clockStep: Duration

    package init(limit: Duration) {
        self.limit = limit
        clockStep = limit / 30
    }

    package func isSilent(_ repository: String) -> Bool {
        table.entries.withLock { $0[repository].map { .now - $0.quietSince >= limit } ?? false }
    }

    /// The error of a request that was ended.
    package func error(_ repository: String) -> RegistryError {
        RegistryError(.unreachable, "\(repository) has sent nothing of a layer for \(limit)")
    }

    func run(_ request: @escaping @Sendable () async throws -> Void, to repository: String) async throws {
        table.entries.withLock { $0[repository, default: (0, .now)].requests += 1 }
        defer {
            table.entries.withLock { entries in
                entries[repository]?.requests -= 1
                if entries[repository]?.requests == 0 { entries[repository] = nil }
            }
        }
        guard endsRequests else { return try await request() }
        // Another download may have hung for minutes, and this request deserves its own time.
        let earliest: ContinuousClock.Instant = .now + limit
        try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask(operation: request)
            group.addTask {
                repeat { try await Task.sleep(for: clockStep) } while .now < earliest || !isSilent(repository)
                throw error(repository)
            }
            defer { group.cancelAll() }
            try await group.next()
        }
    }
}
