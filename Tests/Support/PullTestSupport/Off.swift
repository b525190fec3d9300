import LinuxSystem

/// Runs blocking work on a thread of its own.
func off<Value: Sendable>(_ body: @escaping @Sendable () -> Value) async -> Value {
    await withCheckedContinuation { continuation in
        do throws(SystemError) {
            try Thread.start("test") { continuation.resume(returning: body()) }.detach()
        } catch { fatalError("no thread: \(error)") }
    }
}
