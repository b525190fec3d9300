import Glibc
import Synchronization

/// Counts and logs the errors after which the process continues without a step's result. Thread-safe.
package enum ToleratedErrors {
    package typealias Reporter = @Sendable (_ message: String, _ error: any Error) -> Void

    private static let total = Atomic<UInt64>(0)
    private static let reporter = Mutex<Reporter?>(nil)

    package static var count: UInt64 { total.load(ordering: .relaxed) }

    /// Sets the process's log.
    package static func report(to log: @escaping Reporter) { reporter.withLock { $0 = log } }

    /// A cancellation is not an error.
    /// - Parameter message: what failed, such as "cannot save the scrub position".
    package static func note(_ message: StaticString, _ error: any Error) {
        guard !(error is CancellationError), !Task.isCancelled else { return }
        total.wrappingAdd(1, ordering: .relaxed)
        reporter.withLock { $0 }?("\(message)", error)
    }

    fileprivate static func note(_ message: StaticString, _ error: any Error, mayBeMissing: Bool) {
        if !mayBeMissing || (error as? SystemError)?.errno != ENOENT { note(message, error) }
    }
}

/// Like `try?`, but the error is logged and counted.
/// - Parameter mayBeMissing: whether ENOENT is an expected result.
@discardableResult
package func tolerating<Value>(_ message: StaticString, mayBeMissing: Bool = false, _ body: () throws -> Value?)
    -> Value?
{
    do { return try body() } catch { ToleratedErrors.note(message, error, mayBeMissing: mayBeMissing) }
    return nil
}

/// Like `try? await`, but the error is logged and counted.
@discardableResult
package nonisolated(nonsending) func tolerating<Value>(
    _ message: StaticString, mayBeMissing: Bool = false, _ body: nonisolated(nonsending) () async throws -> Value?
) async -> Value? {
    do { return try await body() } catch { ToleratedErrors.note(message, error, mayBeMissing: mayBeMissing) }
    return nil
}
