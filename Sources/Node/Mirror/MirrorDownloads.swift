import ChunkCore
import Concurrency
import Downloads
import LinuxSystem
import OCISpec
import Synchronization

/// The blobs that are being downloaded, each only once for a repository, and those that have just failed. Thread-safe.
final class MirrorDownloads: Sendable {
    /// Why a download failed. The raw value is a metric label. Closed set.
    enum Failure: String, Error, Sendable, CaseIterable {
        case registry
        /// The repository does not have the blob.
        case missing
        /// The registry refused the credentials.
        case denied
        case wrongBytes = "wrong_bytes"
        /// The blob could not be read or buffered.
        case disk
        /// The agent is stopping, or the client has gone.
        case stopping

        /// Its label in metrics.
        var reason: String { (self == .missing ? .registry : self).rawValue }
    }

    /// Why no download was started, or why it failed.
    enum Refusal: Error {
        case outcome(MirrorMetrics.Outcome)
        case failed(Failure)
        /// The blob is in the cache by now.
        case cached

        var reason: String {
            switch self {
            case .outcome(let outcome): outcome.rawValue
            case .failed(let failure): failure.reason
            case .cached: MirrorMetrics.Outcome.busy.rawValue
            }
        }

        /// 404 when the mirror does not serve the blob. 502 when it could not fetch it. containerd may report
        /// a 502 in place of the registry's own error.
        var status: Int {
            switch self {
            case .outcome, .cached, .failed(.missing): 404
            case .failed: 502
            }
        }
    }

    struct Key: Hashable {
        let blob: Digest
        /// `HOST[:PORT]/REPOSITORY`.
        let repository: String

        var registry: Substring { repository.prefix { $0 != "/" } }
    }

    /// Asks the node's `DownloadQueue` for a slot. Returns the call that frees it; nil if the download is refused.
    typealias Slots = @Sendable (Key) -> (@Sendable () -> Void)?

    private struct State {
        var streams: [Key: BlobStream] = [:]
        /// When each failed blob may be tried again.
        var failures: [Key: ContinuousClock.Instant] = [:]
    }

    /// Time for which a failed blob is not tried again. Until then, the registry serves clients better.
    private static let failedFor: Duration = .seconds(30)
    private static let maxFailures: Int = 1024

    private let state = Mutex(State())
    private let slots: Slots

    init(slots: @escaping Slots) { self.slots = slots }

    /// Pods have their own slots: 32 for a repository, and fewer than 64 in all.
    convenience init(_ dependencies: MirrorService.Dependencies) {
        let ofPods = FairAllowance(each: 32)
        self.init { [engine = dependencies.engine, isForPods = dependencies.isForPods] key in
            guard isForPods else { return engine.mirrorSlot(for: key.blob, of: key.repository) }
            guard let share = ofPods.take(1, for: key.repository) else { return nil }
            return { [held = Monitor<FairAllowance.Share?>(share)] in held.withLock { $0 = nil } }
        }
    }

    func isRunning(_ key: Key) -> Bool { state.withLock { $0.streams[key] != nil } }

    /// Whether a download must do without peers. One of them may have forged pieces for this repository, and is not
    /// identified yet. Or they would make it wait for another repository's download on this node, which may hang.
    private static func avoidsPeers(_ key: Key, beside streams: [Key: BlobStream]) -> Bool {
        streams.contains { other, stream in
            if other.repository == key.repository { return stream.isRepeating }
            return other.blob == key.blob && other.registry == key.registry && !stream.isComplete
        }
    }

    /// Joins the download of a blob, or starts one that runs `fetch`. The stream stays available after that until
    /// `linger` returns.
    /// - Parameter isCached: a download commits its blob before it ends, so this or the stream finds the blob.
    func join(
        _ blob: Descriptor, of repository: String, from offset: UInt64, isCached: () -> Bool,
        fetch: @escaping @Sendable (BlobStream, _ avoidsPeers: Bool) async throws(Failure) -> Void,
        linger: @escaping @Sendable (BlobStream) async -> Void = { _ in }
    ) throws(Refusal) -> BlobStream.Reader {
        let key = Key(blob: blob.digest, repository: repository)
        return try state.withLock { state throws(Refusal) in
            if let until = state.failures[key], .now < until { throw .outcome(.failed) }
            if let stream = state.streams[key] {
                // If another manifest gives another size for the blob, one of the two is wrong.
                guard stream.blob.size == blob.size else { throw .outcome(.size) }
                return stream.reader(from: offset)
            }
            if isCached() { throw .cached }
            guard let freeSlot = slots(key) else { throw .outcome(.busy) }
            let stream = BlobStream(blob, from: offset)
            let avoidsPeers: Bool = Self.avoidsPeers(key, beside: state.streams)
            state.streams[key] = stream
            Task { [self] in
                do throws(Failure) {
                    try await fetch(stream, avoidsPeers)
                    // The slots bound the memory too.
                    await stream.drain()
                    freeSlot()
                    await linger(stream)
                } catch {
                    freeSlot()
                    if error != .stopping { noteFailure(of: key) }
                    stream.fail(error)
                }
                self.state.withLock { $0.streams[key] = nil }
            }
            return stream.reader(from: offset)
        }
    }

    func forgetFailure(of key: Key) { state.withLock { $0.failures[key] = nil } }

    /// Sends the repository's clients to the registry for a while.
    func noteFailure(of key: Key) {
        state.withLock { state in
            if state.failures.count >= Self.maxFailures { state.failures = state.failures.filter { .now < $0.value } }
            if state.failures.count < Self.maxFailures { state.failures[key] = .now + Self.failedFor }
        }
    }
}
