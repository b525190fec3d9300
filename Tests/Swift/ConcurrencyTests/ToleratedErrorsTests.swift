import Concurrency
import Glibc
import LinuxSystem
import Testing

@Suite(.serialized) struct ToleratedErrorsTests {
    private let reports = Monitor<[String]>([])

    /// The reporter and the count belong to the process, in which other tests tolerate errors too.
    init() {
        ToleratedErrors.reportUnlessCancelled { [reports] message, error in
            if message == "a test step" { reports.withLock { $0.append((error as? SystemError)?.name ?? "other") } }
        }
    }

    /// Runs a step through the synchronous and the asynchronous function.
    private func tolerate(_ step: Result<Int, any Error>, mayBeMissing: Bool = false) async -> [Int?] {
        func synchronous() -> Int? { tolerating("a test step", mayBeMissing: mayBeMissing) { try step.get() } }
        let asynchronous: Int? = await tolerating("a test step", mayBeMissing: mayBeMissing) {
            await Task.yield()
            return try step.get()
        }
        return [synchronous(), asynchronous]
    }

    @Test func aResultIsReturned() async {
        #expect(await tolerate(.success(7)) == [7, 7])
        #expect(reports.withLock { $0 } == [])
    }

    @Test func anErrorIsReportedAndCounted() async {
        let before: UInt64 = ToleratedErrors.count
        #expect(await tolerate(.failure(SystemError(ENOENT, "open"))) == [nil, nil])
        #expect(reports.withLock { $0 } == ["ENOENT", "ENOENT"])
        #expect(ToleratedErrors.count >= before + 2)
    }

    @Test func anUnreadableFileIsNotAMissingOne() async {
        for code in [ENOENT, EIO] { _ = await tolerate(.failure(SystemError(code, "open")), mayBeMissing: true) }
        #expect(reports.withLock { $0 } == ["EIO", "EIO"])
    }

    @Test func aCancellationIsNotAnError() async {
        _ = await tolerate(.failure(CancellationError()))
        await Task {
            withUnsafeCurrentTask { $0?.cancel() }
            _ = await tolerate(.failure(SystemError(EIO, "read")))
        }.value
        #expect(reports.withLock { $0 } == [])
    }
}
