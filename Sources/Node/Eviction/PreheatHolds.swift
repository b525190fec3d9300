import ChunkCore
import ControlAPI
import Synchronization

/// What the preheater publishes: the images that must not be evicted, and the state of its list. Thread-safe.
package final class PreheatHolds: Sendable {
    private let state: Mutex<(images: Set<Digest>, report: PreheatReport)> = Mutex(([], PreheatReport()))

    package init() {}

    package var images: Set<Digest> { state.withLock { $0.images } }
    package var report: PreheatReport { state.withLock { $0.report } }

    package func publish(_ images: Set<Digest>, _ report: PreheatReport) { state.withLock { $0 = (images, report) } }
}
