import ChunkCore
import Concurrency
import HTTPTransfer
import Integrity
import LinuxSystem
import OCISpec
import Synchronization

/// The result of a ranged read.
package struct RangeResult: Sendable, Equatable {
    /// The `HOST[:PORT]` that served the last part: a registry, a mirror, or the target of a redirect.
    package let host: String
    /// Number of HTTP exchanges.
    package let exchanges: Int
    /// Whether the host sent the whole blob.
    package let isRangeIgnored: Bool

    package init(host: String, exchanges: Int, isRangeIgnored: Bool) {
        (self.host, self.exchanges, self.isRangeIgnored) = (host, exchanges, isRangeIgnored)
    }
}

extension RegistryClient {
    /// Streams exactly the bytes of `range` of a blob, in order and once, however many requests it takes.
    ///
    /// The bytes are **not** verified. When it throws, the sink has been given a prefix of the range. `totalSize` is
    /// the blob's size from its descriptor, checked against what the registry says. The sink is called on the transfer
    /// thread: `.stop` ends the read without an error; after `.pause` the control's `resume()` offers the same bytes
    /// again. `bypassingCaches` asks the registry itself, past mirrors, remembered redirects and HTTP caches. It is for
    /// a retry after wrong bytes. `waitsForCache` keeps trying while a pull-through cache fetches the blob, or the
    /// Hub's rate limit lasts; a caller with retries and other sources of its own turns it off. Unless
    /// `isAwaited`, and at `prefetch` priority, a temporary copy is optional data. With `needsRange`, a response with the
    /// whole blob ends the read at once, and the sink gets none of it.
    package func blobRange(
        _ digest: Digest, of reference: Reference, range: Range<UInt64>, totalSize: UInt64? = nil,
        priority: TransferPriority = .onDemand, control: TransferControl? = nil, bypassingCaches: Bool = false,
        waitsForCache: Bool = true, isAwaited: Bool = true, needsRange: Bool = false,
        sink: @escaping @Sendable (UnsafeRawBufferPointer) -> SinkDecision
    ) async throws(RegistryError) -> RangeResult {
        guard range.upperBound <= totalSize ?? UInt64(Int64.max) else {
            throw RegistryError(
                .sizeMismatch, "bytes \(range) of a blob of \(totalSize.map(String.init) ?? "2^63") bytes")
        }
        guard !range.isEmpty else { return RangeResult(host: reference.registry, exchanges: 0, isRangeIgnored: false) }
        let progress = RangeProgress(
            RangeReader(wanted: range, totalSize: totalSize), isAwaited: isAwaited && priority != .prefetch,
            needsRange: needsRange, sink: sink)
        let request = RangeRequest(
            blob: digest, reference: reference, progress: progress, totalSize: totalSize, priority: priority,
            control: control, bypassesCaches: bypassingCaches, waitsForCache: waitsForCache)
        return try await origin(reference).read(request, self)
    }

    func registryRange(_ request: RangeRequest) async throws(RegistryError) -> RangeResult {
        let (digest, reference, progress) = (request.blob, request.reference, request.progress)
        let bypassingCaches: Bool = request.bypassesCaches
        // A read of the first byte only checks what a blob is, or that it exists.
        let spooledSize: UInt64? = progress.rest == 0..<1 || progress.needsRange ? nil : request.totalSize
        let end: ContinuousClock.Instant = .now + longWait
        while true {
            let warmed: Int = blobs.withLock { $0.warmed }
            do throws(RegistryError) {
                return try await overEndpoints(reference.registry, bypassingCaches: bypassingCaches) {
                    (endpoint, attempts) throws(RegistryError) in
                    let repository = endpoint.repository(reference.repository)
                    let key = RedirectCache.Key(endpoint: endpoint, target: "\(repository)/blobs/\(digest)")
                    guard let url = endpoint.url(key.target) else {
                        throw RegistryError(.configuration, "no URL for \(OCISpecError.quote(key.target))")
                    }
                    var call = RegistryCall(
                        endpoint: endpoint, chain: RedirectPolicy(start: url, endpoint: endpoint.origin),
                        scopes: ["repository:\(repository):pull"], operation: .range,
                        priority: request.priority, bufferSize: .blob, total: nil, control: request.control)
                    if bypassingCaches {
                        call.headers = [("Cache-Control", "no-cache")]
                        // The wrong bytes may have come from there.
                        redirects.withLock { $0.remove(key) }
                    } else {
                        call.redirectKey = key
                    }
                    let target = BlobTarget(key: key, spooledSize: spooledSize, bypassesCaches: bypassingCaches)
                    return try await readRange(call, target, progress, attempts: attempts)
                }
            } catch {
                guard request.waitsForCache, [.unreachable, .circuitOpen].contains(error.code), Self.retriesEnd == nil,
                    ContinuousClock.now < end, await waitForCache(of: reference.registry, warmed: warmed)
                else { throw Task.isCancelled ? .cancellation : error }
            }
        }
    }

    /// Limit of responses per read. Short responses that bring some bytes are not counted as attempts.
    private static var maxResponses: Int { 64 }

    /// Reads a range. Each request begins at the end of the last response, until the range is complete.
    func readRange(
        _ call: RegistryCall, _ target: BlobTarget, _ progress: RangeProgress, attempts: Int
    ) async throws(RegistryError) -> RangeResult {
        var call = call
        var target = target
        target.isAwaited = progress.isAwaited
        var attempt = 1
        var exchanges = 0
        for _ in 0..<Self.maxResponses {
            let before = progress.position
            let asked = progress.begin()
            call.range = asked
            do throws(CallFailure) {
                let result: CallResult
                let sink: TransferSink = progress.sink(asked: asked, check: call.other?.check)
                switch try await answer(call, target, wanted: progress.rest, sink: sink) {
                case .response(let response): result = response
                case .spool(let spool):
                    if !progress.needsRange { try await read(spool, call, target, progress) }
                    return RangeResult(host: call.endpoint.origin.authority, exchanges: exchanges, isRangeIgnored: true)
                }
                exchanges += result.exchanges
                if let error = progress.refusal {
                    // The host of an expired URL may answer with a page of its own.
                    redirects.withLock { $0.remove(target.key) }
                    throw CallFailure(error: error, origin: result.url.origin, isRetriable: result.isRemembered)
                }
                guard result.status == 200 || result.status == 206 else {
                    throw CallFailure(error: statusError(call, result), origin: result.url.origin, isRetriable: false)
                }
                if progress.isDone {
                    if progress.isRangeIgnored { noteIgnoredRange(call.endpoint.origin) }
                    return RangeResult(
                        host: result.url.origin.authority, exchanges: exchanges, isRangeIgnored: progress.isRangeIgnored
                    )
                }
                // The response ended without an error but early (no Content-Length, or a shorter part). The next
                // request reads on, unless this response brought nothing.
                guard progress.position > before else {
                    redirects.withLock { $0.remove(target.key) }
                    throw CallFailure(
                        error: RegistryError(
                            .sizeMismatch, "\(call.url.redacted): ended at byte \(before), expected more"),
                        origin: result.url.origin, isRetriable: true)
                }
            } catch {
                // Progress allows new attempts, but not at a mirror: there the next endpoint reads on.
                if progress.position > before, !call.endpoint.isMirror { attempt = 1 }
                attempt += 1
                // A firewall on the way may have forgotten all idle connections.
                let isSilent: Bool = error.error.transfer == .firstByteTimeout
                if isSilent { call.usesNewConnection = true }
                let retries: Bool = attempt <= attempts ? try await waits(for: error, attempt: attempt) : false
                // A client that is configured not to retry sends nothing more by itself.
                if isSilent, configuration.retry.maxAttempts > 1 { noteTimeout(call, target, isLastAttempt: !retries) }
                guard retries else { throw error.error }
            }
        }
        throw RegistryError(
            .malformedResponse, "\(call.url.redacted): more than \(Self.maxResponses) responses for one range")
    }

    /// Reads the rest of a range from the copy of its blob. A download that broke is started again by the retry.
    private func read(
        _ spool: BlobSpool, _ call: RegistryCall, _ target: BlobTarget, _ progress: RangeProgress
    ) async throws(CallFailure) {
        do throws(RegistryError) { try await spool.read(progress, control: call.control) } catch {
            // What was taken for the blob may be the error page of an expired URL.
            if error.code != .cancelled { redirects.withLock { $0.remove(target.key) } }
            throw CallFailure(error: error, origin: call.endpoint.origin, isRetriable: error.code == .unreachable)
        }
        noteIgnoredRange(call.endpoint.origin)
    }

    /// Remembers a host that ignores Range, and tells the observer once.
    private func noteIgnoredRange(_ origin: HTTPURL.Origin) {
        let isNew = withHealth(origin) { health in
            defer { health.ignoresRange = true }
            return !health.ignoresRange
        }
        if isNew { observer(.rangeIgnored(host: origin.authority)) }
    }

    /// Whether the registry, or a mirror of it, has answered a range with a whole blob.
    package func ignoresRanges(_ registry: String) -> Bool {
        guard let endpoints = try? configuration.pullEndpoints(of: registry) else { return false }
        return endpoints.contains { endpoint in withHealth(endpoint.origin) { $0.ignoresRange } }
    }

    /// A small blob in memory (config, chunk index), of exactly `descriptor.size` bytes and verified by its digest. A
    /// descriptor with a size above `limit` is refused (`tooLarge`).
    package func blob(
        _ descriptor: Descriptor, of reference: Reference, limit: Int, priority: TransferPriority = .onDemand
    ) async throws(RegistryError) -> [UInt8] {
        guard descriptor.size <= UInt64(max(0, limit)) else {
            throw RegistryError(
                .tooLarge, "blob \(descriptor.digest.short) has \(descriptor.size) bytes, limit \(limit)")
        }
        // The config of a generated manifest is in no repository.
        let empty: [UInt8] = FileList.canonicalConfig
        if descriptor.mediaType == MediaTypes.ociEmpty, descriptor.size == empty.count,
            descriptor.digest == SHA256.hash(empty)
        {
            return empty
        }
        let buffer: BlobBuffer = BlobBuffer(capacity: Int(descriptor.size))
        try await read(descriptor, of: reference, priority: priority, into: buffer)
        return buffer.bytes
    }
}

/// The state of one ranged read, shared between its task and the transfer thread (one at a time, so there is no
/// contention).
final class RangeProgress: Sendable {
    private struct State {
        var reader: RangeReader
        var refusal: RegistryError?
    }

    let isAwaited: Bool
    let needsRange: Bool
    private let state: Mutex<State>
    private let next: @Sendable (UnsafeRawBufferPointer) -> SinkDecision
    private let isStopped = Mutex(false)

    init(
        _ reader: RangeReader, isAwaited: Bool = true, needsRange: Bool = false,
        sink: @escaping @Sendable (UnsafeRawBufferPointer) -> SinkDecision
    ) {
        state = Mutex(State(reader: reader))
        self.isAwaited = isAwaited
        self.needsRange = needsRange
        next = sink
    }

    var position: UInt64 { state.withLock { $0.reader.position } }
    /// The part of the range that the sink has not taken yet.
    var rest: Range<UInt64> { state.withLock { $0.reader.position..<$0.reader.wanted.upperBound } }
    var isDone: Bool { isStopped.withLock { $0 } || state.withLock { $0.reader.isDone } }
    var isRangeIgnored: Bool { state.withLock { $0.reader.isRangeIgnored } }
    /// The reason why the head of the running response was refused.
    var refusal: RegistryError? { state.withLock { $0.refusal } }

    /// The range to ask for next.
    func begin() -> Range<UInt64>? {
        state.withLock { state in
            state.refusal = nil
            return state.reader.request
        }
    }

    /// Reads the rest from a local copy of the blob. `piece` returns the first bytes of a range, at least one.
    func copy(
        control: TransferControl?, from piece: (Range<UInt64>) async throws(RegistryError) -> [UInt8]
    ) async throws(RegistryError) {
        state.withLock { $0.reader.acceptCopy() }
        let resumes: Resumes = Resumes()
        control?.onResume { resumes.add() }
        defer { control?.onResume(nil) }
        while !isDone {
            let bytes: [UInt8] = try await piece(rest)
            var seen: Int = resumes.count
            while bytes.withUnsafeBytes({ take($0) }) == .pause {
                guard await resumes.changed.wait(until: { resumes.count != seen }) else { throw .cancellation }
                seen = resumes.count
            }
        }
    }

    /// Counts how often a paused sink was resumed.
    private final class Resumes: Sendable {
        let changed: Signal = Signal()
        private let value: Mutex<Int> = Mutex(0)

        var count: Int { value.withLock { $0 } }

        func add() {
            value.withLock { $0 += 1 }
            changed.wake()
        }
    }

    func sink(asked: Range<UInt64>?, check: (@Sendable (ResponseHead) -> RegistryError?)? = nil) -> TransferSink {
        TransferSink(
            head: { head in
                guard head.status < 300 || head.status == 416 else {
                    return .collect(limit: 16_384, truncating: true)
                }
                return self.state.withLock { state in
                    do throws(RegistryError) {
                        if let error: RegistryError = check?(head) { throw error }
                        try state.reader.accept(head, asked: asked)
                        guard self.needsRange, state.reader.isRangeIgnored else { return .deliver(limit: .max) }
                        self.isStopped.withLock { $0 = true }
                        return .stop
                    } catch {
                        state.refusal = error
                        return .stop
                    }
                }
            },
            body: { self.take($0) })
    }

    func take(_ piece: UnsafeRawBufferPointer) -> SinkDecision {
        let kept = state.withLock { $0.reader.keep(piece.count) }
        let decision = kept.isEmpty ? .continue : next(UnsafeRawBufferPointer(rebasing: piece[kept]))
        switch decision {
        case .pause:
            return .pause
        case .stop:
            isStopped.withLock { $0 = true }
            return .stop
        case .continue:
            return state.withLock { state in
                state.reader.took(piece.count)
                return state.reader.isBeyond ? .stop : .continue
            }
        }
    }
}
