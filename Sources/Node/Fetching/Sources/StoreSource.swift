import LinuxSystem
import ChunkCore
import FetchScheduling
import HTTPTransfer
import OCISpec
import RegistryClient
import Synchronization

/// A web server or bucket that has blobs as files, in the form of an OCI layout: `URL/blobs/sha256/HEX`.
///
/// It needs no registry software and no trust, since chunkgate verifies each chunk. Chunks that a store lacks come from
/// the registry. A store in trouble is left alone for a while, and so is a missing blob. Thread-safe.
package final class StoreSource: NamedChunkSource {
    /// The time for which a missing blob is not requested.
    private static let pause = Duration.seconds(60)
    /// The time for which a store in trouble is left alone.
    private static let backoff = Backoff(first: .seconds(5), limit: pause)
    /// A store counts as in trouble when a request is cancelled after this time and has brought no bytes.
    private static let timeout = Duration.seconds(2)
    /// Limit of missing blobs that are remembered. Beyond it all are forgotten.
    private static let maxMissing = 4096
    /// Bytes of an error response that are read.
    private static let maxErrorBody = 1024

    private struct State {
        var missing: [Digest: ContinuousClock.Instant] = [:]
        var troubleUntil: ContinuousClock.Instant?
        /// Requests in a row that met with trouble.
        var troubles = 0
    }

    private let url: String
    /// `store/HOST[:PORT]`
    package let name: String
    private let userAgent: String
    private let proxy: String?
    private let transfers: TransferClient
    private let state = Mutex(State())

    /// One source per URL, which is that of the directory that contains `blobs`. They share their connections, and use
    /// the proxy and limits of registries.
    package static func all(_ urls: [String], _ configuration: RegistryConfiguration) throws -> [StoreSource] {
        if urls.isEmpty { return [] }
        let transfers = TransferClient(limits: configuration.limits)
        return try urls.map { try StoreSource($0, configuration, transfers) }
    }

    private init(_ url: String, _ configuration: RegistryConfiguration, _ transfers: TransferClient) throws {
        self.url = url.hasSuffix("/") ? String(url.dropLast()) : url
        let rest = url.firstRange(of: "://").map { url[$0.upperBound...] } ?? url[...]
        name = "store/" + rest.prefix { $0 != "/" }
        let origin = try HTTPURL(url).origin
        proxy = configuration.proxy.proxy(forHTTPS: origin.scheme == .https, host: origin.host, port: origin.port)
        userAgent = configuration.userAgent
        self.transfers = transfers
    }

    package func begin(_ request: SourceRequest) -> SourceExchange? {
        let now = ContinuousClock.now
        let (isMissing, isInTrouble) = state.withLock { state in
            (state.missing[request.stored.digest].map { now < $0 } == true, state.troubleUntil.map { now < $0 } == true)
        }
        if isMissing { return nil }
        let control = transfers.makeControl()
        return SourceExchange(control) { [self] sink in
            if isInTrouble { return RangeEnd(name, failure: .transient(retryAfter: nil), word: "left_alone") }
            return await fetch(request, control, sink)
        }
    }

    private func fetch(
        _ request: SourceRequest, _ control: TransferControl, _ sink: @escaping SourceExchange.Sink
    ) async -> RangeEnd {
        let range = request.storedRange
        let call = TransferRequest(
            url: "\(url)/blobs/sha256/\(request.stored.digest.hex)",
            headers: [("User-Agent", userAgent), ("Accept-Encoding", "identity")]
                + (request.plan.bypassCaches ? [("Cache-Control", "no-cache")] : []),
            range: range, priority: request.priority, proxy: proxy, bufferSize: .blob)
        let start = ContinuousClock.now
        do throws(TransferError) {
            let result = try await transfers.perform(
                call, control: control,
                sink: TransferSink(
                    head: { head in
                        head.status == 206 && Self.isRange(range, of: request.stored.size, head.first("Content-Range"))
                            ? .deliver(limit: UInt64(range.count))
                            : .collect(limit: Self.maxErrorBody, truncating: true)
                    }, body: sink))
            if [429, 503].contains(result.head.status) { request.throttled.increment() }
            return end(result.head.status, request.stored.digest)
        } catch {
            if error.code == .cancelled {
                // The registry was quicker, so the request was cancelled.
                if error.bytesDelivered == 0, ContinuousClock.now - start > Self.timeout { noteTrouble() }
                return RangeEnd(name, failure: .absent, word: error.reason)
            }
            noteTrouble()
            return RangeEnd(
                name, failure: .transient(retryAfter: nil), word: error.reason, isError: true, message: error.message)
        }
    }

    private func end(_ status: Int, _ digest: Digest) -> RangeEnd {
        switch status {
        case 206:
            state.withLock { $0.troubles = 0 }
            return RangeEnd(name)
        case 403, 404, 410:
            // A bucket that may not be listed answers 403 for a missing file.
            state.withLock { state in
                if state.missing.count >= Self.maxMissing { state.missing = [:] }
                state.missing[digest] = ContinuousClock.now + Self.pause
            }
            return RangeEnd(name, failure: .absent, word: "absent")
        default:
            noteTrouble()
            return RangeEnd(
                name, failure: .transient(retryAfter: nil), word: "unexpected_status", isError: true,
                message: "\(url): expected status 206 and the requested range, found status \(status)")
        }
    }

    private func noteTrouble() {
        state.withLock { state in
            let now = ContinuousClock.now
            // Requests that were under way together count once.
            if let until = state.troubleUntil, now < until { return }
            state.troubles += 1
            state.troubleUntil = now + Self.backoff.delay(afterFailures: state.troubles)
        }
    }

    /// Whether a `Content-Range` is that of the range of a blob with this size.
    static func isRange(_ range: Range<UInt64>, of size: UInt64, _ header: String?) -> Bool {
        header == "bytes \(range.lowerBound)-\(range.upperBound - 1)/\(size)"
    }
}
