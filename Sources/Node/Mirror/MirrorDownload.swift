import Concurrency
import LinuxSystem
import OCISpec
import Synchronization

/// One blob that is being downloaded, for any number of requests. Thread-safe.
///
/// Bytes from the registry are readable as they arrive: the client would get the same ones there, and verifies them
/// itself. The last byte is withheld until the whole blob is verified. So is everything from the first piece that a
/// peer or another repository sent.
final class MirrorDownload: Hashable, Sendable {
    /// The reason of a failure. The raw value is a metric label. Closed set.
    enum Failure: String, Error, Sendable, CaseIterable {
        case registry
        /// The repository does not have the blob.
        case missing
        /// The registry refused the credentials.
        case denied
        case wrongBytes = "wrong_bytes"
        /// The file could not be written.
        case disk
        case stopping

        /// Its label in metrics.
        var reason: String { (self == .missing ? .registry : self).rawValue }
    }

    private struct State {
        var file: File?
        var readable: UInt64 = 0
        var isOver: Bool = false
    }

    let blob: Descriptor
    /// The `HOST[:PORT]/REPOSITORY` that it is downloaded for.
    let repository: String
    private let state: Mutex<State> = Mutex(State())
    private let progress: Signal = Signal()

    init(_ blob: Descriptor, repository: String) { (self.blob, self.repository) = (blob, repository) }

    static func == (left: MirrorDownload, right: MirrorDownload) -> Bool { left === right }
    func hash(into hasher: inout Hasher) { hasher.combine(blob.digest) }

    /// Notes that the next piece is in the download's file.
    func noteWritten(_ range: Range<UInt64>, to file: File, isFromOrigin: Bool) {
        state.withLock { state in
            state.file = file
            if isFromOrigin, state.readable == range.lowerBound {
                state.readable = min(range.upperBound, blob.size - 1)
            }
        }
        progress.wake()
    }

    func end() {
        state.withLock { $0 = State(isOver: true) }
        progress.wake()
    }

    /// Waits until the byte at `offset` is readable, or the download has ended. False if neither happens in time.
    func wait(for offset: UInt64, atMost limit: Duration) async -> Bool {
        await progress.wait(atMost: limit) { state.withLock { $0.readable > offset || $0.isOver } }
    }

    /// The bytes that may be served before the blob is verified. Nil when the download has ended.
    var partialBytes: (file: File, end: UInt64)? { state.withLock { state in state.file.map { ($0, state.readable) } } }
}
