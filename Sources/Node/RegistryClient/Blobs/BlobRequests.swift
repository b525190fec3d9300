import Concurrency
import HTTPTransfer
import LinuxSystem
import OCISpec
import Synchronization

/// The answer to one request for a blob.
enum BlobAnswer: Sendable {
    /// The response went to the request's sink.
    case response(CallResult)
    /// The blob comes whole, and the range has to be read from this copy.
    case spool(BlobSpool)
}

/// One blob at one endpoint, as a read asks for it.
struct BlobTarget: Sendable {
    let key: RedirectCache.Key
    /// The blob's size if a whole response is worth keeping; nil otherwise.
    let spooledSize: UInt64?
    let bypassesCaches: Bool
    /// Whether a reader or a pod waits for the bytes.
    var isAwaited: Bool = true
}

/// One request whose response may go to a spool. Thread-safe.
private final class PendingRequest: Sendable {
    struct State {
        var spool: BlobSpool?
        /// Whether this response fills the spool.
        var isWriting: Bool = false
        var isOver: Bool = false
        /// Whether the blob needs a copy for which there is no room.
        var isRefused: Bool = false
    }

    let state: Mutex<State> = Mutex(State())
    let changed: Signal = Signal()

    var written: BlobSpool? { state.withLock { $0.isWriting ? $0.spool : nil } }
}

/// Requests for blobs at registries that ignore Range, and at pull-through caches that answer only when they have the
/// whole blob. A registry that does neither gets no additional request.
extension RegistryClient {
    /// Time for which a cache may fetch a blob, or a registry commit one, before it answers: 10 minutes by default.
    var longWait: Duration { configuration.timeouts.firstByte * 60 }

    /// Drops the temporary copies of blobs that are not in use, because their disk space is needed. False when there
    /// are none.
    /// - Parameter onlyOptional: keeps those that a waiting reader depends on.
    package func dropTemporaryCopies(onlyOptional: Bool = false) -> Bool {
        spools?.dropIdle(onlyOptional: onlyOptional) == true || buckets.withLock { $0 }?.dropTemporaryCopies() == true
    }

    // MARK: Ignored ranges

    /// Gets `wanted` from the blob's copy if there is one, and from the endpoint otherwise.
    ///
    /// The first range of a blob is requested alone: if it were not, each parallel request might bring the whole blob.
    /// The others wait only for the head of its response, and then share its redirect too.
    func answer(
        _ call: RegistryCall, _ target: BlobTarget, wanted: Range<UInt64>, sink: TransferSink
    ) async throws(CallFailure) -> BlobAnswer {
        var isProbe: Bool = false
        if spools != nil, call.range != nil, target.spooledSize != nil {
            let limit: Duration = configuration.timeouts.firstByte / (call.priority == .onDemand ? 5 : 1)
            await blobsChanged.wait(atMost: limit) {
                guard let admission = blobs.withLock({ $0.admit(target.key) }) else { return false }
                isProbe = admission
                return true
            }
        }
        defer {
            if isProbe {
                blobs.withLock { $0.endProbe(target.key) }
                blobsChanged.wake()
            }
        }
        if let spool = spools?.find(
            target.key, for: wanted, bypassingCaches: target.bypassesCaches, isAwaited: target.isAwaited)
        {
            return .spool(spool)
        }
        var timed: RegistryCall = call
        if !call.endpoint.isMirror, let delay = blobs.withLock({ $0.delay(of: target.key) }) {
            timed.firstByte = min(longWait, configuration.timeouts.firstByte + delay * 2)
        }
        return try await request(timed, target, sink: sink)
    }

    /// Sends the request. A whole blob in answer to a range is downloaded to its end, even if the caller is cancelled.
    private func request(
        _ call: RegistryCall, _ target: BlobTarget, sink: TransferSink
    ) async throws(CallFailure) -> BlobAnswer {
        let pending: PendingRequest = PendingRequest()
        let prompt: ContinuousClock.Instant = .now + configuration.timeouts.firstByte
        let diverting: TransferSink = TransferSink(
            head: { [self] head in
                guard head.status == 200 || head.status == 206 else { return sink.head(head) }
                var begun: (spool: BlobSpool, isNew: Bool)?
                if head.status == 200, call.range != nil, let size = target.spooledSize,
                    (head.contentLength ?? size) == size
                {
                    begun = spools?.begin(
                        target.key, size: size, bypassedCaches: target.bypassesCaches, isAwaited: target.isAwaited)
                    // Each further range would download the blob's beginning again, only to fail at 4 GiB.
                    if begun == nil, spools?.needsCopy(size) == true, !target.isAwaited {
                        pending.state.withLock { $0.isRefused = true }
                        return .stop
                    }
                }
                if call.range != nil {
                    let isPrompt: Bool = ContinuousClock.now < prompt
                    blobs.withLock { $0.noteAnswer(target.key, isSpooled: begun != nil, isPrompt: isPrompt) }
                    blobsChanged.wake()
                }
                guard let (spool, isNew) = begun else { return sink.head(head) }
                pending.state.withLock { $0 = PendingRequest.State(spool: spool, isWriting: isNew) }
                pending.changed.wake()
                return isNew ? .deliver(limit: spool.size) : .stop
            },
            body: { piece in
                guard let spool = pending.written else { return sink.body(piece) }
                return spool.append(piece) ? .continue : .stop
            })
        guard spools != nil else { return .response(try await perform(call, sink: diverting)) }
        let task: Task<Result<CallResult, CallFailure>, Never> = Task {
            defer {
                pending.state.withLock { $0.isOver = true }
                pending.changed.wake()
            }
            do throws(CallFailure) {
                let result: CallResult = try await perform(call, sink: diverting)
                pending.written?.end(nil)
                return .success(result)
            } catch {
                pending.written?.end(error.error)
                return .failure(error)
            }
        }
        await pending.changed.wait { pending.state.withLock { $0.isWriting || $0.isOver } }
        if let spool = pending.written { return .spool(spool) }
        // Only a cancelled caller gets here before the request has ended.
        task.cancel()
        let result: CallResult = try await task.value.get()
        if pending.state.withLock({ $0.isRefused }) {
            let message = "the registry ignores Range, and a copy of the blob would take the disk below quota.minFree"
            throw CallFailure(
                error: RegistryError(.localFile, message), origin: call.endpoint.origin, isRetriable: false)
        }
        return pending.state.withLock { $0.spool }.map { .spool($0) } ?? .response(result)
    }

    // MARK: Cold caches

    /// Handles a request that got no answer in time. The first may have used a dead connection. After the second, or
    /// when no other attempt follows, one request is sent that waits as long as a cache may need.
    ///
    /// That request belongs to no reader, so nothing cancels it. Readers go on with their own, which have the usual
    /// timeout and so notice when a server that hangs has been replaced.
    func noteTimeout(_ call: RegistryCall, _ target: BlobTarget, isLastAttempt: Bool) {
        guard !configuration.servesOthers,
            blobs.withLock({ ($0.noteTimeout(target.key) > 1 || isLastAttempt) && $0.beginWarming(target.key) })
        else { return }
        var patient: RegistryCall = call
        patient.range = 0..<1
        patient.priority = .warming
        patient.firstByte = longWait
        patient.control = nil
        patient.usesNewConnection = true
        // Readers have moved on from a mirror, so they would not use its copy.
        let size: UInt64? = call.range == nil || call.endpoint.isMirror ? nil : target.spooledSize
        let warmed = BlobTarget(
            key: target.key, spooledSize: size, bypassesCaches: target.bypassesCaches, isAwaited: target.isAwaited)
        Task { [patient] in
            let started: ContinuousClock.Instant = .now
            let sink: TransferSink = TransferSink(
                head: { _ in .collect(limit: 1, truncating: true) }, body: { _ in .stop })
            var isAnswered: Bool = false
            switch try? await request(patient, warmed, sink: sink) {
            case .spool?: isAnswered = true
            case .response(let result)?: isAnswered = result.status < 300
            case nil: break
            }
            let delay: Duration? = isAnswered ? ContinuousClock.now - started : nil
            blobs.withLock { $0.endWarming(target.key, after: delay) }
            blobsChanged.wake()
        }
    }

    /// Waits a while for a cache of the registry that is fetching a blob. False when there is none: an endpoint that
    /// does not answer a ping either is not cold but unavailable. `warmed` is that count from before the failed read.
    func waitForCache(of registry: String, warmed: Int) async -> Bool {
        await waitForCache(at: (try? await pullEndpoints(of: registry)) ?? [], warmed: warmed)
    }

    func waitForCache(at endpoints: [Endpoint], warmed: Int) async -> Bool {
        for endpoint in endpoints where blobs.withLock({ $0.isWarming(at: endpoint) }) {
            do throws(RegistryError) { try await ping(endpoint) } catch {
                guard let status = error.status, status < 500 else { continue }
            }
            await blobsChanged.wait(atMost: configuration.timeouts.firstByte * 2) {
                blobs.withLock { $0.warmed != warmed || !$0.isWarming(at: endpoint) }
            }
            return !Task.isCancelled
        }
        return blobs.withLock { $0.warmed != warmed }
    }
}
