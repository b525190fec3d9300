import HTTPTransfer
import OCISpec

/// A request of an `OriginService` in another module, which brings its own authentication and follows no redirect.
///
/// It gets the client's proxies, TLS settings, retries, circuit breakers and metrics. Value type.
package struct OriginCall: Sendable {
    /// Returns the error for a response, given its head and the beginning of its body.
    package typealias Explain = @Sendable (ResponseHead, [UInt8]) -> RegistryError

    package var method: TransferRequest.Method = .get
    package let url: HTTPURL
    package var headers: [(name: String, value: String)] = []
    package var body: [UInt8]?
    /// Whether the node's client certificate must not be presented.
    package var isExclusive: Bool = false
    /// Refuses a successful response to a range before any of its bytes are passed on.
    package var check: @Sendable (ResponseHead) -> RegistryError? = { _ in nil }
    let explain: Explain
    private let settingsKey: String
    private let repository: String

    /// - Parameter settingsKey: the host whose entry in `registries` applies.
    package init(_ url: HTTPURL, settingsKey: String, repository: String, explain: @escaping Explain) {
        (self.url, self.settingsKey, self.repository, self.explain) = (url, settingsKey, repository, explain)
    }

    fileprivate func call(_ operation: RegistryEvent.Operation) -> RegistryCall {
        RegistryCall(
            method: method, endpoint: Endpoint(key: settingsKey, origin: url.origin, prefix: "", isMirror: false),
            chain: RedirectPolicy(start: url, endpoint: url.origin), headers: headers,
            body: body.map { .bytes($0) } ?? .none, scopes: ["repository:\(repository):pull"], operation: operation,
            isAuthenticated: false, other: self)
    }
}

/// Where the bytes of one range go. A second attempt continues where the first has stopped.
package struct RangeTarget: Sendable {
    let progress: RangeProgress
    let priority: TransferPriority
    let control: TransferControl?

    /// The bytes that are still missing.
    package var rest: Range<UInt64> { progress.rest }

    /// Takes the rest from a local copy. `piece` returns the first bytes of a range, at least one.
    package func copy(from piece: (Range<UInt64>) async throws(RegistryError) -> [UInt8]) async throws(RegistryError) {
        try await progress.copy(control: control, from: piece)
    }
}

extension RegistryClient {
    /// How long a document waits for a host that answers with 429 or 5xx. A caller with more to lose waits longer itself.
    private static let documentWait: Duration = .seconds(20)

    /// Performs a call with its retries, and collects a response of up to `limit` bytes.
    package func document(_ call: OriginCall, limit: Int) async throws(RegistryError) -> TransferResult {
        let operation: RegistryEvent.Operation = call.body == nil ? .manifest : .token
        let mayPass = { (error: RegistryError) in error.isOutage && error.code != .unreachable }
        return try await Self.waiting(through: mayPass, atMost: Self.documentWait) { () throws(RegistryError) in
            try await document(
                call.call(operation), attempts: configuration.retry.maxAttempts, limit: limit, expected: [200, 206]
            ).result
        }
    }

    /// Reads the rest of a range, with retries.
    package func read(_ call: OriginCall, into target: RangeTarget) async throws(RegistryError) -> RangeResult {
        var ranged: RegistryCall = call.call(.range)
        (ranged.priority, ranged.control) = (target.priority, target.control)
        (ranged.bufferSize, ranged.total) = (.blob, nil)
        let key = RedirectCache.Key(endpoint: ranged.endpoint, target: String(call.url.path))
        return try await readRange(
            ranged, BlobTarget(key: key, spooledSize: nil, bypassesCaches: false), target.progress,
            attempts: configuration.retry.maxAttempts)
    }
}

extension RangeTarget {
    /// For a range of a file of `size` bytes. `sink` gets the bytes in order, and must not block.
    package init(
        _ range: Range<UInt64>, ofSize size: UInt64, isBulk: Bool,
        sink: @escaping @Sendable (UnsafeRawBufferPointer) -> Void
    ) {
        let progress = RangeProgress(RangeReader(wanted: range, totalSize: size)) { piece in
            sink(piece)
            return .continue
        }
        self.init(progress: progress, priority: isBulk ? .bulk : .onDemand, control: nil)
    }
}

extension RangeRequest {
    package var target: RangeTarget { RangeTarget(progress: progress, priority: priority, control: control) }
}
