import Concurrency
import Glibc
import ImageFormat
import LinuxSystem
import Synchronization
import Zstandard

/// Stops a build's threads at their next `check`, when the result is no longer needed.
final class Cancellation: Sendable {
    private let state = Atomic(false)

    func cancel() { state.store(true, ordering: .relaxed) }

    func check() throws(ImageBuildError) {
        if state.load(ordering: .relaxed) { throw ImageBuildError(.cancelled, "cancelled") }
    }
}

/// Runs blocking work on a thread of its own, never on the cooperative pool; cancelling the task cancels the work.
func onThread<Value: Sendable>(
    _ name: String, _ cancellation: Cancellation, _ body: @escaping @Sendable () throws -> Value
) async throws -> Value {
    try await withTaskCancellationHandler {
        // These threads decode deeply nested JSON, which needs more stack than a loop.
        try await OwnThread.run(named: name, stackSize: 2 << 20, body)
    } onCancel: {
        cancellation.cancel()
    }
}

/// Converts any error thrown inside the module to the module's error.
func asImageBuildError(_ error: any Error) -> ImageBuildError {
    switch error {
    case let error as ImageBuildError: error
    case is CancellationError: ImageBuildError(.cancelled, "cancelled")
    case let error as SystemError:
        ImageBuildError(
            .inputOutput,
            error.errno == ENOSPC ? "no space left; choose another directory with --temp-dir" : "file access failed",
            cause: error)
    case let error as ErofsError: ImageBuildError(.invalidImage, "this tree cannot be stored in an image", cause: error)
    case let error as ZstandardError: ImageBuildError(.inputOutput, "compression failed", cause: error)
    default: ImageBuildError(.inputOutput, "failed", cause: error)
    }
}
