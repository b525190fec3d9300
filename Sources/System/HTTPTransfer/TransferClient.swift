import CCurl
import LinuxSystem
import Synchronization

/// An HTTP/1.1 client with one thread and one libcurl multi handle. It reuses idle connections.
///
/// Safe from any thread. Redirects are never followed, cookies, netrc and environment proxies never used. Ends its
/// thread when it is released; `shutDown()` waits for that.
package final class TransferClient: Sendable {
    private let mailbox: Mailbox
    private let nextID = Atomic<UInt64>(1)

    /// Starts the transfer thread. Traps when there is no memory for libcurl or for a thread.
    package init(limits: TransferLimits = TransferLimits(), names: NameResolver = .shared) {
        guard Self.globalInit == CURLE_OK, let multi = curl_multi_init() else { fatalError("libcurl cannot start") }
        mailbox = Mailbox(multi: multi)
        TransferLoop.start(mailbox: mailbox, limits: limits, names: names)
    }

    deinit { mailbox.stop() }

    /// curl_global_init(3), once per process: a static is initialised exactly once, whichever thread comes first.
    private static let globalInit = curl_global_init(Int(CURL_GLOBAL_DEFAULT))

    /// Fails all waiting and running exchanges with `shutDown`, and returns when the thread has ended.
    package func shutDown() async {
        mailbox.stop()
        await mailbox.stopped()
    }

    /// A handle to resume or cancel an exchange from elsewhere; pass it to `perform`.
    package func makeControl() -> TransferControl {
        TransferControl(id: nextID.wrappingAdd(1, ordering: .relaxed).oldValue, mailbox: mailbox)
    }

    /// Performs one exchange. Cancelling the task ends it with `cancelled`. A control may serve several exchanges one
    /// after the other, not two at once.
    package func perform(
        _ request: TransferRequest, control: TransferControl? = nil, sink: TransferSink
    ) async throws(TransferError) -> TransferResult {
        let control = control ?? makeControl()
        let result: Result<TransferResult, TransferError> = await withTaskCancellationHandler {
            await withCheckedContinuation { continuation in
                let submission = Submission(
                    id: control.id, request: request, sink: sink, submitted: Monotonic.now.nanoseconds,
                    complete: { continuation.resume(returning: $0) })
                if !mailbox.post(.submit(submission)) {
                    continuation.resume(returning: .failure(TransferError(.shutDown, "HTTP client is shut down")))
                    return
                }
                // `onCancel` may have run before the submission was posted. Then only this call cancels the exchange.
                if Task.isCancelled { control.cancel() }
            }
        } onCancel: {
            control.cancel()
        }
        return try result.get()
    }
}

private final class ResumeListener: Sendable {
    struct Handler: Sendable { let call: (@Sendable () -> Void)? }

    let handler: Mutex<Handler> = Mutex(Handler(call: nil))
}

/// Resumes or cancels one exchange. Safe from any thread.
package struct TransferControl: Sendable {
    let id: UInt64
    let mailbox: Mailbox
    fileprivate let listener: ResumeListener = ResumeListener()

    /// Offers a paused sink the same piece again. Does nothing when the exchange is not paused or has ended.
    package func resume() {
        _ = mailbox.post(.resume(id))
        let handler: ResumeListener.Handler = listener.handler.withLock { $0 }
        handler.call?()
    }
    /// Sets a function that `resume` calls too, for a sink that is fed from elsewhere than an exchange.
    package func onResume(_ handler: (@Sendable () -> Void)?) {
        listener.handler.withLock { $0 = ResumeListener.Handler(call: handler) }
    }
    /// Ends the exchange with `cancelled`; does nothing when it has ended.
    package func cancel() { _ = mailbox.post(.cancel(id)) }
}
