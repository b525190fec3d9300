import Catalogue
import ChunkCore
import FetchScheduling
import HTTPTransfer
import OCISpec
import RegistryClient

/// A kind of source outside of this node: registries, peers, or stores. It brings the bytes of a range.
/// `FetchScheduler` decides which source is asked and when. chunkgate decides whether the bytes are right.
package protocol ChunkSource: Sendable {
    /// Begins a request. Nil when nothing can be asked, for example from peers without a certificate. Never blocks.
    func begin(_ request: SourceRequest) -> SourceExchange?
}

/// A source that is asked before registries, such as a bucket.
package protocol NamedChunkSource: ChunkSource {
    /// Its name in metrics, logs and `chunkctl explain`.
    var name: String { get }
}

/// A range that a source is asked for.
package struct SourceRequest: Sendable {
    package let plan: RangePlan
    package let blob: BlobKey
    package let description: BlobDescription
    /// The repository to ask. For other sources it is the best one of the blob.
    package let reference: Reference
    /// The trace of a reader that waits for the range.
    package let trace: TraceContext?
    /// Set for a range that is longer than the download limits allow at once. Only an archive has such ranges.
    package var allowance: DownloadAllowance?
    package let throttled: ThrottleCount = ThrottleCount()

    /// Digest and size of the blob as registries and stores have it.
    package var stored: Descriptor { description.stored }
    /// The position of the range in that blob.
    package var storedRange: Range<UInt64> { description.layout.storedRange(of: plan.chunks) }
    package var priority: TransferPriority { plan.rank == .demand ? .onDemand : .prefetch }
}

/// One request to a source.
package struct SourceExchange: Sendable {
    package typealias Sink = @Sendable (UnsafeRawBufferPointer) -> SinkDecision
    /// With a frame, the bytes belong to it, and it stands for the next chunk.
    package typealias FramedSink = @Sendable (UnsafeRawBufferPointer, PeerFrame?) -> SinkDecision
    package typealias Resume = @Sendable () -> Void

    /// Called when a paused sink may take the same bytes again.
    package let resume: Resume
    /// Streams the bytes in order. Peers send each chunk raw or as a frame, all others the blob as it is stored. The sink
    /// is called on a transfer thread and must not block.
    let runFramed: @Sendable (@escaping FramedSink) async -> RangeEnd

    package init(framed control: TransferControl, _ run: @escaping @Sendable (@escaping FramedSink) async -> RangeEnd) {
        resume = control.resume
        runFramed = run
    }

    package init(_ control: TransferControl, _ run: @escaping @Sendable (@escaping Sink) async -> RangeEnd) {
        self.init(resume: control.resume, run)
    }

    package init(resume: @escaping Resume, _ run: @escaping @Sendable (@escaping Sink) async -> RangeEnd) {
        self.resume = resume
        runFramed = { sink in await run { sink($0, nil) } }
    }

    /// Streams from a source that is not a peer.
    package func run(_ sink: @escaping Sink) async -> RangeEnd {
        await runFramed { piece, frame in frame == nil ? sink(piece) : .stop }
    }
}

/// The end of a request for chunks.
package struct RangeEnd: Sendable {
    /// The source, as metrics name it: `peer`, `registry/HOST` or `store/HOST`.
    package let source: String
    /// The failure; nil when it ended well, with any number of chunks.
    package var failure: FetchFailure?
    /// A word of a closed set; nil when it ended well.
    package var word: String?
    /// Whether it is an error, and not a normal event such as an absent chunk or a busy peer.
    package var isError = false
    /// Whether the chunk after the last that was delivered came with wrong bytes.
    package var isDamaged = false
    /// The error in full, for the log.
    package var message: String?
    /// Bytes that came over the network; nil when they are those of the delivered chunks.
    package var carried: UInt64?
    /// Whether later requests should enter this layer at its checkpoints or read it from the start; nil for no change.
    package var usesCheckpoints: Bool?

    package init(
        _ source: String, failure: FetchFailure? = nil, word: String? = nil, isError: Bool = false,
        message: String? = nil, usesCheckpoints: Bool? = nil
    ) {
        self.source = source
        self.failure = failure
        self.word = word
        self.isError = isError
        self.message = message
        self.usesCheckpoints = usesCheckpoints
    }
}
