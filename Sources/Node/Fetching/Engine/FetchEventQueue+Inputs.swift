import Catalogue
import ChunkCore
import FetchScheduling
import OCISpec

extension FetchEventQueue {
    /// A message to the engine's thread.
    enum Input: Sendable {
        case gate(GateMessage)
        case result(TaskResult)
        case blob(BlobChange)
        case origin(OriginChange)
        case chunks(ChunkRequest)
        case control(Command)
        /// Runs on the engine's thread, and resumes the task that asked.
        case query(@Sendable (FetchEngine) -> Void)
        case stop
    }

    /// From `GateClient`.
    enum GateMessage: Sendable {
        case connected(GateConnection)
        case disconnected
        case event(connection: UInt64, GateProtocol.Event)
    }

    /// The outcome of work that the engine has started.
    package enum TaskResult: Sendable {
        /// The catalogue's other locations of chunks.
        case located([(key: ChunkKey, locations: [ChunkLocation])])
        /// The catalogue's repositories of stored blobs, by their digests.
        case foundRepositories([Digest: [Reference]])
        case rangeEnded(id: UInt64, delivered: Int, RangeEnd)
        case undecodable(ChunkKey, of: RangePlan)
        case deltaFailed(ChunkKey, range: UInt64)
        /// The answer to `Notice.diskFull`: whether space was freed.
        case evictionEnded(Bool)
    }

    /// A step in the life of blobs, from the code that opens and removes images.
    package enum BlobChange: Sendable {
        /// The blobs of an image, with their handles on this connection.
        case attach(connection: UInt64, [BlobAttachment])
        /// One image's description of a blob. Misses wait until the blob has one.
        case register(BlobKey, BlobDescription, isMounted: Bool)
        /// No description of these blobs can be found. Their readers get an error at once.
        case refuse([BlobKey])
        /// The chunks of each file of a blob that has several, in order.
        case files(BlobKey, [Range<Int>])
        /// Peers are asked for these blobs from now on.
        case shared([BlobKey])
        /// An image with these blobs was removed. Repositories that only this image names are not asked any more.
        case removed(Digest, [BlobKey])
        case detach([BlobKey])
    }

    /// A change to the repositories from which blobs can be downloaded.
    package enum OriginChange: Sendable {
        /// An image with these blobs was unmounted. Repositories that only this image names are asked last.
        case unmounted(Digest, [BlobKey])
        /// Repositories that were found to have a stored blob, by its digest, whichever image they have it for. The
        /// engine reads earlier ones from the catalogue.
        case layerSources([Digest: [Reference]])
        /// Replaces the repositories from which containerd has pulled these blobs.
        case pulled([BlobKey: [PulledBlob]])
        /// Until `endRegistration`, more images of known blobs are registered, so a repository's refusal does not fail a
        /// reader. These periods may overlap.
        case beginRegistration
        case endRegistration
    }

    /// A request for single chunks that no local reader waits for.
    package enum ChunkRequest: Sendable {
        /// Another node waits for these chunks, maybe within a trace.
        case relay(BlobKey, [Int], TraceContext?)
        /// Another node waits, within a trace, for a chunk that may be on its way.
        case follow(BlobKey, Int, TraceContext)
        case repair(BlobKey, [Int], @Sendable (_ repaired: Set<Int>) -> Void)
        case share(Int, of: BlobKey, with: [ChunkLocation], completion: @Sendable () -> Void)
    }

    /// Controls background jobs, rate limits and recordings.
    package enum Command: Sendable {
        case startBulk(BulkRequest)
        case stopBulk(UInt64)
        /// Lets the hydration of a container's image begin within this time, or the second for blobs that no peer has.
        case hasten(UInt64, Duration, exposed: Duration)
        /// Pauses all other hydration jobs, since the disk is nearly full; nil pauses none. Chunks that a reader or an
        /// operator asks for are still fetched.
        case holdHydration(except: Set<UInt64>?)
        /// The new rate of hydration in bytes per second; nil means no limit.
        case hydrationRate(UInt64?, usesIdleDisk: Bool)
        /// New limits for downloads.
        case rates(DownloadLimits)
        /// Records the first accesses to chunks of these blobs. Unless the recording is passive, none of their chunks
        /// is fetched ahead meanwhile.
        case startRecording(UInt64, [BlobKey], isPassive: Bool)
        case endRecording(UInt64)
    }
}
