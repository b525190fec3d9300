import Glibc
import HTTPTransfer
import Synchronization

/// Client of the control API, used by chunkctl. Thread-safe.
package final class ControlClient: Sendable {
    /// Limit of an answer in bytes: the view of a cluster with 10,000 nodes and as many images fits.
    static let maxReplyBytes = 64 << 20
    /// Limit of one streamed line in bytes. An access trace of at most 2 MiB fits; as JSON text it takes one byte more
    /// per line.
    static let maxLineBytes = 4 << 20

    /// Pause before a call is repeated because all connections were taken.
    private static let turnPause = Duration.milliseconds(200)

    private let socketPath: String
    private let timeout: Duration
    private let transfer: TransferClient

    /// `timeout` is how long a call waits for a connection when all of chunkd's connections are taken. This happens
    /// while a starting node mounts all its images.
    package init(socketPath: String, timeout: Duration = .seconds(60)) {
        self.socketPath = socketPath
        self.timeout = timeout
        transfer = TransferClient()
    }

    package func mount(_ request: MountRequest) async throws(ControlError) -> MountReply {
        try await post("/v1/mounts", request)
    }
    /// `progress` as for `prefetch`.
    package func mount(
        _ request: MountRequest, progress: @escaping ControlCall.Progress
    ) async throws(ControlError) -> MountReply { try await stream("/v1/mounts/stream", request, progress) }
    package func umount(_ request: UmountRequest) async throws(ControlError) -> UmountReply {
        try await post("/v1/umounts", request, isBrief: true)
    }
    /// Nil if chunkd cannot use the reference. Repeating the call would not help then.
    package func notePulled(_ request: PulledImageRequest) async throws(ControlError) -> PulledImageReply? {
        do throws(ControlError) { return try await post("/v1/pulled-images", request, isBrief: true) } catch {
            guard error.code == .invalidRequest else { throw error }
            return nil
        }
    }
    package func images() async throws(ControlError) -> ImagesReply { try await get("/v1/images") }
    package func stat() async throws(ControlError) -> StatReply { try await get("/v1/stat") }
    package func peers() async throws(ControlError) -> PeersReply { try await get("/v1/peers") }
    package func faults() async throws(ControlError) -> FaultsReply { try await get("/v1/faults") }
    package func doctor() async throws(ControlError) -> DoctorReply { try await get("/v1/doctor") }
    package func version() async throws(ControlError) -> VersionReply { try await get("/v1/version") }
    package func residency() async throws(ControlError) -> ResidencyReply { try await get("/v1/residency") }
    package func cluster(_ request: ClusterRequest = ClusterRequest()) async throws(ControlError) -> ClusterReply {
        try await post("/v1/cluster", request)
    }
    package func events(_ request: EventsRequest) async throws(ControlError) -> EventsReply {
        try await post("/v1/events", request)
    }
    package func spans(_ request: SpansRequest) async throws(ControlError) -> SpansReply {
        try await post("/v1/spans", request)
    }
    package func pin(_ request: PinRequest) async throws(ControlError) -> PinReply {
        try await post("/v1/pins", request)
    }
    package func removeImage(_ request: RemoveImageRequest) async throws(ControlError) -> RemoveImageReply {
        try await post("/v1/images/remove", request)
    }
    package func collectGarbage(_ request: GarbageRequest) async throws(ControlError) -> GarbageReply {
        try await post("/v1/gc", request)
    }
    package func explain(_ request: ExplainRequest) async throws(ControlError) -> ExplainReply {
        try await post("/v1/explain", request)
    }
    package func endTrace(_ request: TraceRequest) async throws(ControlError) -> TraceEndReply {
        try await post("/v1/traces/end", request)
    }

    /// An empty request only returns the limits in force.
    package func limits(_ request: LimitsRequest = LimitsRequest()) async throws(ControlError) -> LimitsReply {
        request.isEmpty ? try await get("/v1/limits") : try await post("/v1/limits", request)
    }

    /// `progress` is called on the transfer thread and must not block.
    package func prefetch(
        _ request: PrefetchRequest, progress: @escaping ControlCall.Progress
    ) async throws(ControlError) -> PrefetchReply { try await stream("/v1/prefetch", request, progress) }

    /// `progress` as for `prefetch`.
    package func retain(
        _ request: RetainRequest, progress: @escaping ControlCall.Progress
    ) async throws(ControlError) -> RetainReply { try await stream("/v1/retain", request, progress) }

    /// `progress` as for `prefetch`.
    package func verify(
        _ request: VerifyRequest, progress: @escaping ControlCall.Progress
    ) async throws(ControlError) -> VerifyReply { try await stream("/v1/verify", request, progress) }

    /// `progress` as for `prefetch`.
    package func drain(
        _ request: DrainRequest, progress: @escaping ControlCall.Progress
    ) async throws(ControlError) -> DrainReply { try await stream("/v1/drain", request, progress) }

    /// `progress` as for `prefetch`. Returns after `endTrace`.
    package func recordTrace(
        _ request: TraceRequest, progress: @escaping ControlCall.Progress
    ) async throws(ControlError) -> TraceReply { try await stream("/v1/traces", request, progress) }

    // MARK: - Exchanges

    private func get<Reply: Decodable>(_ path: String) async throws(ControlError) -> Reply {
        try await call(.get, path, nil, isBrief: true)
    }

    /// `isBrief`: the server answers within seconds. This is true of all GET requests.
    private func post<Reply: Decodable>(
        _ path: String, _ request: some Encodable, isBrief: Bool = false
    ) async throws(ControlError) -> Reply {
        try await call(.post, path, try ControlJSON.encode(Versioned(request)), isBrief: isBrief)
    }

    private func call<Reply: Decodable>(
        _ method: TransferRequest.Method, _ path: String, _ body: [UInt8]?, isBrief: Bool
    ) async throws(ControlError) -> Reply {
        let result = try await perform(
            method, path, body, isBrief: isBrief, sink: .collecting(limit: Self.maxReplyBytes))
        do throws(ControlError) { return try ControlJSON.decode(from: result.body, what: "response to \(path)") } catch
        {
            throw ControlError(.agentAway, error.message, hint: "are chunkctl and chunkd the same version?")
        }
    }

    private func stream<Reply: Decodable & Sendable>(
        _ path: String, _ request: some Encodable, _ progress: @escaping ControlCall.Progress
    ) async throws(ControlError) -> Reply {
        let lines = LineCollector<Reply>(progress: progress)
        let sink = TransferSink(
            head: { head in
                head.status == 200 ? .deliver(limit: .max) : .collect(limit: Self.maxReplyBytes, truncating: false)
            },
            body: { lines.take($0) })
        _ = try await perform(.post, path, try ControlJSON.encode(Versioned(request)), sink: sink)
        return try lines.outcome(path)
    }

    private func perform(
        _ method: TransferRequest.Method, _ path: String, _ body: [UInt8]?, isBrief: Bool = false, sink: TransferSink
    ) async throws(ControlError) -> TransferResult {
        let request = TransferRequest(
            method, url: "http://chunkd" + path, headers: body == nil ? [] : [("Content-Type", "application/json")],
            body: body.map { .bytes($0) } ?? .none, unixSocketPath: socketPath,
            // The server has its own deadlines. These time limits only end calls that it has forgotten. It answers
            // brief calls at once, or when the registries that it asks have answered or timed out.
            timeouts: TransferTimeouts(
                connect: .seconds(5), firstByte: .seconds(isBrief ? 30 : 600), progressWindow: .seconds(600),
                progressBytes: 1))
        let end = ContinuousClock.now + timeout
        while true {
            let result: TransferResult
            do throws(TransferError) { result = try await transfer.perform(request, sink: sink) } catch {
                throw explain(error)
            }
            if result.head.status == 200 { return result }
            guard result.head.status == ControlError.Code.busy.httpStatus, ContinuousClock.now < end,
                (try? await Task.sleep(for: Self.turnPause)) != nil
            else { throw Self.error(of: result, path) }
        }
    }

    private func explain(_ error: TransferError) -> ControlError {
        switch error.code {
        case .connect, .connectTimeout:
            let exists: Bool = access(socketPath, F_OK) == 0
            if exists ? access(socketPath, W_OK) != 0 : errno == EACCES || errno == EPERM {
                return ControlError(.agentAway, "permission denied for \(socketPath)", hint: "run chunkctl as root")
            }
            let found = exists ? "nothing is listening there" : "no such socket"
            return ControlError(
                .agentAway, "cannot reach chunkd at \(socketPath): \(found)",
                hint: "start chunkd, or specify its socket with --socket or controlSocket")
        case .firstByteTimeout:
            return ControlError(
                .agentAway, "chunkd at \(socketPath) is not responding",
                hint: "is it stopped (SIGSTOP), or its disk frozen? Restart chunkd: no image is lost")
        default:
            return ControlError(
                .agentAway, "chunkd at \(socketPath): \(error.message)", hint: "see chunkd's log")
        }
    }

    private static func error(of result: TransferResult, _ path: String) -> ControlError {
        let decoded: ErrorReply? = try? ControlJSON.decode(from: result.body, what: path)
        return decoded?.error
            ?? ControlError(
                .agentAway, "\(path): HTTP status \(result.head.status) without an explanation",
                hint: "check that the program listening there is chunkd")
    }
}

/// Cuts a streamed body into lines and keeps the final result or error. Thread-safe.
private final class LineCollector<Reply: Decodable & Sendable>: Sendable {
    private struct State {
        var buffer: [UInt8] = []
        var outcome: Result<Reply, ControlError>?
    }

    private let state = Mutex(State())
    private let progress: @Sendable (ProgressReport) -> Void

    init(progress: @escaping @Sendable (ProgressReport) -> Void) { self.progress = progress }

    func take(_ bytes: UnsafeRawBufferPointer) -> SinkDecision {
        var reports: [ProgressReport] = []
        let decision = state.withLock { state -> SinkDecision in
            for byte in bytes {
                if byte != UInt8(ascii: "\n") {
                    state.buffer.append(byte)
                    guard state.buffer.count <= ControlClient.maxLineBytes else {
                        state.outcome = .failure(ControlError(.agentAway, "a line of the response is too long"))
                        return .stop
                    }
                    continue
                }
                do throws(ControlError) {
                    let line: StreamLine<Reply> = try ControlJSON.decode(
                        from: state.buffer, what: "line of the response")
                    if let report = line.progress { reports.append(report) }
                    if let reply = line.result { state.outcome = .success(reply) }
                    if let error = line.error { state.outcome = .failure(error) }
                } catch {
                    state.outcome = .failure(ControlError(.agentAway, error.message))
                    return .stop
                }
                state.buffer.removeAll(keepingCapacity: true)
            }
            return .continue
        }
        for report in reports { progress(report) }
        return decision
    }

    func outcome(_ path: String) throws(ControlError) -> Reply {
        guard let outcome = state.withLock({ $0.outcome }) else {
            throw ControlError(.agentAway, "\(path): chunkd ended the response early", hint: "see chunkd's log")
        }
        return try outcome.get()
    }
}
