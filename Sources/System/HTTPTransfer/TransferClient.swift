import CCurl
import LinuxSystem
import Synchronization

/// An HTTP/1.1 client. It reuses idle connections. It has one thread, and starts more while several blobs are being
/// downloaded, so that receiving and TLS use all CPUs. Each thread has its own libcurl multi handle.
///
/// Safe from any thread. Redirects are never followed, cookies, netrc and environment proxies never used. Ends its
/// threads when it is released; `shutDown()` waits for that.
package final class TransferClient: Sendable {
    let dispatcher: TransferDispatcher
    private let nextID = Atomic<UInt64>(1)

    /// Starts the first transfer thread. Traps when there is no memory for libcurl or for a thread.
    /// - Parameter threadRest: idle time after which an additional thread ends. By default it is longer than libcurl
    ///   reuses an idle connection (CURLOPT_MAXAGE_CONN, 118 s).
    package init(
        limits: TransferLimits = TransferLimits(), names: NameResolver = .shared, maxThreads: Int = Processors.usable,
        threadRest: Duration = .seconds(120)
    ) {
        guard Self.globalInit == CURLE_OK else { fatalError("libcurl cannot start") }
        dispatcher = TransferDispatcher(
            TransferDispatcher.Setup(limits: limits, names: names, threadRest: threadRest), maxThreads: maxThreads)
    }

    deinit { dispatcher.stop() }

    /// curl_global_init(3), once per process: a static is initialised exactly once, whichever thread comes first.
    private static let globalInit = curl_global_init(Int(CURL_GLOBAL_DEFAULT))

    /// Fails all waiting and running exchanges with `shutDown`, and returns when the threads have ended.
    package func shutDown() async {
        for mailbox in dispatcher.stop() { await mailbox.stopped() }
    }

    /// A handle to resume or cancel an exchange from elsewhere; pass it to `perform`.
    package func makeControl() -> TransferControl {
        TransferControl(id: nextID.wrappingAdd(1, ordering: .relaxed).oldValue, dispatcher: dispatcher)
    }

    /// Performs one exchange. Cancelling the task ends it with `cancelled`. A control may serve several exchanges one
    /// after the other, not two at once.
    package func perform(
        _ request: TransferRequest, control: TransferControl? = nil, sink: TransferSink
    ) async throws(TransferError) -> TransferResult {
        let control = control ?? makeControl()
        let result: Result<TransferResult, TransferError> = await withTaskCancellationHandler {
            await withCheckedContinuation { continuation in
                dispatcher.submit(
                    Submission(
                        id: control.id, request: request, sink: sink, submitted: Monotonic.now.nanoseconds,
                        lane: ConnectionBudget.Lane(origin: request.origin, priority: request.priority),
                        complete: { continuation.resume(returning: $0) }))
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
    let dispatcher: TransferDispatcher
    fileprivate let listener: ResumeListener = ResumeListener()

    /// Offers a paused sink the same piece again. Does nothing when the exchange is not paused or has ended.
    package func resume() {
        dispatcher.resume(id)
        let handler: ResumeListener.Handler = listener.handler.withLock { $0 }
        handler.call?()
    }
    /// Sets a function that `resume` calls too, for a sink that is fed from elsewhere than an exchange.
    package func onResume(_ handler: (@Sendable () -> Void)?) {
        listener.handler.withLock { $0 = ResumeListener.Handler(call: handler) }
    }
    /// Ends the exchange with `cancelled`; does nothing when it has ended.
    package func cancel() { dispatcher.cancel(id) }
}
