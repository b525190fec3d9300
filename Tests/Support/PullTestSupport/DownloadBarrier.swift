import RegistryClient
import Synchronization
import TestSupport

/// Makes its callers wait until it is opened. It stands for a rate limit, or for a reader.
final class DownloadBarrier: Sendable {
    let isOpen = Atomic(true)
    let isReached = Atomic(false)
    let admitted = Atomic<UInt64>(0)

    func isClosed() -> Bool {
        isReached.store(true, ordering: .sequentiallyConsistent)
        return !isOpen.load(ordering: .sequentiallyConsistent)
    }

    func admit(_ bytes: UInt64, registry: String?) async {
        _ = await Wait.eventually(.seconds(60)) { !self.isClosed() }
        if registry != nil { admitted.add(bytes, ordering: .sequentiallyConsistent) }
    }

    var meter: DownloadMeter { DownloadMeter(admit: admit, record: { _, _, _ in }) }
}
