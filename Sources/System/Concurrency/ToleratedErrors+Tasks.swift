import LinuxSystem

// This is apart from LinuxSystem, so that chunkgate does not link the concurrency runtime.
extension ToleratedErrors {
    /// Sets the log of a process that runs tasks, whose cancellation is not an error.
    package static func reportUnlessCancelled(to log: @escaping Reporter) {
        report(ignoring: { $0 is CancellationError || Task.isCancelled }, to: log)
    }
}

/// Like `try? await`, but the error is logged and counted.
@discardableResult
package nonisolated(nonsending) func tolerating<Value>(
    _ message: StaticString, mayBeMissing: Bool = false, _ body: nonisolated(nonsending) () async throws -> Value?
) async -> Value? {
    do { return try await body() } catch { ToleratedErrors.note(message, error, mayBeMissing: mayBeMissing) }
    return nil
}
