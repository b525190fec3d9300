internal import NIOCore
internal import Synchronization

/// Whether chunkd has accepted a connection from this process. Until then it is not restarting, and may be waiting for the
/// very pull that would wait for it: that of its pod's sandbox image, or of the node's network plugin. Thread-safe.
final class FirstContact: Sendable {
    private let start: Mutex<NIODeadline?>

    init(awaitedSince start: NIODeadline = .now()) { self.start = Mutex(start) }

    /// Nil after the first connection.
    var awaitedSince: NIODeadline? { start.withLock { $0 } }

    func note() { start.withLock { $0 = nil } }
}
