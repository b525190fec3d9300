import ChunkCore

/// When a node contacts trackers, and how long it waits for them.
package enum TrackerSchedule {
    /// Limits of a mount's wait for trackers: for all of them together, and for one. They are short, since the registry
    /// can serve the mount as well: peers only save its traffic.
    package static let trackersTimeout = Duration.milliseconds(800)
    package static let trackerTimeout = Duration.milliseconds(400)
    /// How long a full download waits for a stalled node. Going on without it can cost a whole copy from the registry.
    package static let downloadTimeout: Duration = .seconds(3)
    /// Trackers are asked again after these pauses, since nodes that mount at the same moment reach them one by one.
    /// `turn` is the tracker's place after the one that was asked first.
    package static let again: [(pause: Duration, turn: Int)] = [
        (.milliseconds(100), 0), (.milliseconds(300), 0), (.seconds(1), 1), (.seconds(3), 2),
    ]
    /// Time after which trackers are asked again, before the first whole blob is fetched.
    package static let settling: Duration = .milliseconds(120)
    /// A tracker asks the others a second time after this pause. So it can name all nodes of a burst when they ask again,
    /// after `settling`. Otherwise the nodes of each tracker would download the first pieces separately.
    package static let secondExchange: Duration = .milliseconds(80)
    /// The time for which a prefetch waits when it joins a download that other nodes have begun. Meanwhile they learn
    /// of this node, finish the requests that they planned without it, and announce the result.
    package static func headStart(for blobs: [WireID], own: NodeName, _ index: ContentIndex) -> Duration {
        blobs.contains { index.largestFraction(of: $0, besides: own) ?? 1 < 1 } ? .milliseconds(1500) : .zero
    }
    /// Interval for announcing changes of a node's own content.
    package static let announceInterval: Duration = .milliseconds(500)
}
