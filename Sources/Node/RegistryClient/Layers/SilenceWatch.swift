import LinuxSystem
import Synchronization

/// Notices a repository that sends nothing although pieces are requested from it. One piece's silence proves nothing,
/// since on a slow link it may be waiting behind others. Copies share their observations. Thread-safe.
package struct SilenceWatch: Sendable {
    private final class Table: Sendable {
        /// By repository: the open requests, and the time since the last byte or else since the first request.
        let entries: Mutex<[String: (requests: Int, clock: SilenceClock)]> = Mutex([:])
    }

    /// Passes bytes on, and notes their arrival.
    struct Sink<Base: BlobSink>: BlobSink {
        let base: Base
        let watch: SilenceWatch?
        let repository: String

        func writeAll(_ bytes: UnsafeRawBufferPointer, at offset: UInt64) throws(SystemError) {
            watch?.table.entries.withLock { $0[repository]?.clock }?.restart()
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
        table.entries.withLock { $0[repository]?.clock }.map { $0.elapsed >= limit } ?? false
    }

    func run(_ request: @escaping @Sendable () async throws -> Void, to repository: String) async throws {
        let clock: SilenceClock = table.entries.withLock { entries in
            let entry = entries[repository] ?? (requests: 0, clock: SilenceClock())
            entries[repository] = (entry.requests + 1, entry.clock)
            return entry.clock
        }
        let timed: @Sendable () async throws -> Void = {
            try await SilenceClock.$current.withValue(clock) { try await request() }
        }
        defer {
            table.entries.withLock { entries in
                entries[repository]?.requests -= 1
                if entries[repository]?.requests == 0 { entries[repository] = nil }
            }
        }
        guard endsRequests else { return try await timed() }
        // Another download may have hung for minutes, and this request deserves its own time.
        let earliest: ContinuousClock.Instant = .now + limit
        try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask(operation: timed)
            group.addTask {
                repeat { try await Task.sleep(for: clockStep) } while .now < earliest || !isSilent(repository)
                var error = RegistryError(.unreachable, "\(repository) has sent nothing of a layer for \(limit)")
                error.isSilence = true
                throw error
            }
            defer { group.cancelAll() }
            try await group.next()
        }
    }
}
