import ChunkCore
import Cluster
import Concurrency
import FetchScheduling
import LinuxSystem
import OCISpec
import RegistryClient

/// Where, and under which rules, one pull gets its pieces.
package struct PieceSource: Sendable {
    /// Throws if the disk has no room for so many more bytes.
    package typealias RoomCheck = @Sendable (_ bytes: UInt64) async throws -> Void

    package let origin: Reference
    /// It has the pull's credentials and the node's rate limits.
    package let fetcher: PieceFetcher
    /// Nil if the pull does without peers.
    package var peers: ClusterNode?
    package let engine: DownloadEngine
    package let priority: DownloadPriority
    package let stalls: StalledDownloads
    /// Threads that read, write and hash pieces.
    package let work: WorkQueue
    private let checkRoom: RoomCheck?
    /// How long one piece is retried. The default is that of reads in an outage.
    package var timeout: Duration = .seconds(600)
    /// Whether a piece of a large blob of this pull has arrived.
    package let hasBegun: Monitor<Bool> = Monitor(false)
    private var isForOthers: Bool = false
    /// If set, no piece is requested while none of this engine's pulls needs the layer.
    private var pulls: DownloadEngine?
    /// The mirror's clients get the pieces as they arrive, and `OriginPace` decides how long peers are waited for.
    package var isForMirror: Bool = false
    /// Gets the size of each piece that was sent to a peer.
    package var onSent: (@Sendable (UInt64) -> Void)?
    /// Whether the origin sends the whole blob for any piece.
    package var ignoresRanges: Bool = false

    package init(
        origin: Reference, fetcher: PieceFetcher, peers: ClusterNode?, engine: DownloadEngine,
        priority: DownloadPriority, stalls: StalledDownloads, work: WorkQueue, checkRoom: RoomCheck? = nil
    ) {
        self.origin = origin
        self.fetcher = fetcher
        self.peers = peers
        self.engine = engine
        self.priority = priority
        self.stalls = stalls
        self.work = work
        self.checkRoom = checkRoom
    }

    /// The mirror downloads in the background only for pods' own programs.
    var isForPod: Bool { isForMirror && priority.isBackground }

    /// This source for the pieces that only peers or the indexer need.
    var forOthers: PieceSource {
        var copy: PieceSource = self
        copy.isForOthers = true
        return copy
    }

    /// This source for a download that outlives its pull.
    package func pausing(withoutPullOf engine: DownloadEngine) -> PieceSource {
        var copy = self
        copy.pulls = engine
        return copy
    }

    /// Whether a pod or a mount on this node waits for the blob. Otherwise a temporary copy of it is optional data.
    func isAwaited(_ blob: Digest) -> Bool {
        !isForOthers && !priority.isBackground || engine.queue.isAwaited(blob: blob)
    }

    /// Whether no pod or mount waits for the layer at this moment.
    package func isBackground(_ layer: Digest) -> Bool {
        engine.queue.priority(of: layer, atLeast: priority).isBackground
    }

    /// Waits until a piece may be requested.
    package func admit(_ bytes: UInt64, of layer: Digest) async throws {
        try await pulls?.waitUntilNeeded(layer)
        if try await engine.admitPiece(of: layer, at: priority) == .preheat { try await checkRoom?(bytes) }
    }

    package func download(_ layer: Digest, blob: Digest, isFile: Bool) -> DownloadQueue.Download {
        DownloadQueue.Download(
            layer: layer, blob: blob, registry: origin.registry, repository: origin.name, isFile: isFile,
            priority: priority)
    }
}

/// The compressed blobs that the mirror has stored, which a pull need not download.
package protocol LocalBlobs: Sendable {
    /// Nil unless the blob is here, and the repository has it.
    /// - Parameter fetcher: it has the pull's credentials.
    func piece(_ number: Int, of blob: Descriptor, in repository: Reference, fetcher: PieceFetcher) async -> [UInt8]?
}
