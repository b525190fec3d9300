import ChunkCore

@testable import FetchScheduling

extension PeerSelector {
    /// All peers with a record, by name.
    func statuses(now: Duration) -> [Status] {
        peers.keys.sorted().compactMap { status(of: $0, now: now) }
    }
}
