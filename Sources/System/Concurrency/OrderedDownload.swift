/// Fetches numbered pieces concurrently, and returns them in order. Its one user must call `close`.
package struct OrderedDownload<Value: Sendable> {
    package struct Piece: Sendable {
        package let number: Int
        package let value: Value
        /// The duration of `fetch`.
        package let elapsed: Duration
        /// Whether it arrived after `next` was called.
        package let wasAwaited: Bool
    }

    private typealias Fetched = (value: Value, begun: ContinuousClock.Instant, ended: ContinuousClock.Instant)

    private let count: Int
    private let guaranteed: Int
    private let extra: SharedAllowance
    private let run: @Sendable (Int) async throws -> Fetched
    private var tasks: [Task<Fetched, any Error>] = []
    private var returned: Int
    private var borrowed: Int = 0

    /// - Parameters:
    ///   - guaranteed: the pieces that may always be in flight, at least 1. Each further one takes a unit of `extra`.
    ///   - admit: waits until a piece may be fetched.
    package init(
        count: Int, first: Int = 0, guaranteed: Int, extra: SharedAllowance = SharedAllowance(0),
        admit: (@Sendable (Int) async throws -> Void)? = nil,
        fetch: @escaping @Sendable (Int) async throws -> Value
    ) {
        (self.count, returned, self.guaranteed, self.extra) = (count, first, guaranteed, extra)
        run = { number in
            try await admit?(number)
            let begun: ContinuousClock.Instant = .now
            return (try await fetch(number), begun, .now)
        }
    }

    /// Keeps up to `window` pieces in flight, at least 1, and waits for the first. Nil after the last piece.
    package mutating func next(window: Int) async throws -> Piece? {
        guard returned < count else { return nil }
        let wanted: Int = min(window, count - returned)
        borrowed = extra.resize(borrowed, to: max(guaranteed, wanted, tasks.count) - guaranteed)
        while tasks.count < min(wanted, guaranteed + borrowed) {
            tasks.append(Task { [run, number = returned + tasks.count] in try await run(number) })
        }
        let needed: ContinuousClock.Instant = .now
        let running: [Task<Fetched, any Error>] = tasks
        let first: Fetched = try await withTaskCancellationHandler {
            try await running[0].value
        } onCancel: {
            for task in running { task.cancel() }
        }
        try Task.checkCancellation()
        tasks.removeFirst()
        defer { returned += 1 }
        return Piece(
            number: returned, value: first.value, elapsed: first.ended - first.begun, wasAwaited: first.ended > needed)
    }

    /// Cancels the pieces in flight, and returns the units of `extra`.
    package mutating func close() {
        for task in tasks { task.cancel() }
        borrowed = extra.resize(borrowed, to: 0)
    }
}
