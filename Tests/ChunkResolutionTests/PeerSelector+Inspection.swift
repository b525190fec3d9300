import ChunkModel

@testable import ChunkResolution

extension PeerSelector {
    /// All peers with a record, by name.
    func statuses(now: Duration) -> [Status] {
        peers.keys.sorted().compactMap { status(of: $0, now: now) }
    }
}
