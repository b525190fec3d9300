import Glibc
import Synchronization

/// Counts and logs the errors after which the process continues without a step's result. Thread-safe.
package enum ToleratedErrors {
    package typealias Reporter = @Sendable (_ message: String, _ error: any Error) -> Void
    package typealias Filter = @Sendable (any Error) -> Bool

    private static let total = Atomic<UInt64>(0)
    private static let handlers = Mutex<(isIgnored: Filter, log: Reporter)?>(nil)

    package static var count: UInt64 { total.load(ordering: .relaxed) }

    /// Sets the process's log, and the errors that it neither logs nor counts.
    package static func report(ignoring isIgnored: @escaping Filter = { _ in false }, to log: @escaping Reporter) {
        handlers.withLock { $0 = (isIgnored, log) }
    }

    /// - Parameter message: what failed, such as "cannot save the scrub position".
    package static func note(_ message: StaticString, _ error: any Error, mayBeMissing: Bool = false) {
        if mayBeMissing, (error as? SystemError)?.errno == ENOENT { return }
        let current = handlers.withLock { $0 }
        if current?.isIgnored(error) == true { return }
        noteLogged()
        current?.log("\(message)", error)
    }

    /// Counts an error that the caller logs.
    package static func noteLogged() { total.wrappingAdd(1, ordering: .relaxed) }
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
