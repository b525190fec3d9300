import ChunkCore

/// One step on the way of a chunk to a node: docs/internals/formats/peer-protocol.md, "Spans". Value type.
package struct Span: Equatable, Sendable {
    /// The chunk that a span is about.
    package struct Subject: Equatable, Sendable {
        /// The blob, and the manifest of an image that has it; nil when this node does not know them.
        package var blob: Digest?
        package var manifest: Digest?
        /// The image's repository with its host. Empty when it is not known.
        package var repository: String
        package var chunk: Int

        package init(blob: Digest? = nil, manifest: Digest? = nil, repository: String = "", chunk: Int) {
            self.blob = blob
            self.manifest = manifest
            self.repository = repository
            self.chunk = chunk
        }
    }

    /// A request to one source.
    package struct Asking: Equatable, Sendable {
        /// `disk`, `peer/NAME`, `registry/HOST`.
        package var source: String
        /// Number of chunks in the request, this one included.
        package var chunks: Int = 1
        /// Whether another request for the same chunk was under way.
        package var isHedge: Bool = false
        /// Whether the request was under way already when the chunk was missed: for read-ahead, or for another reader
        /// or node.
        package var isJoined: Bool = false
        /// The span whose context the request carried, if it is not this one.
        package var carrier: TraceContext?
    }

    package enum Step: Equatable, Sendable {
        /// A reader's miss, until chunkgate's verdict.
        case miss(Subject, source: String?)
        /// A chunk that another node waits for, until chunkgate's verdict.
        case relay(Subject, source: String?)
        case ask(Asking)
        /// chunkgate has the bytes: it hashes and writes them, and marks the chunk resident.
        case fill
        /// A peer's request, from its arrival to the last byte handed to the socket.
        case serve(Subject, peer: NodeName, rank: String, count: Int)
    }

    package let id: SpanID
    /// The parent span; nil for the first span of its trace.
    package let parent: SpanID?
    package var step: Step
    /// Times of the node's monotonic clock.
    package var begin: Duration
    package var end: Duration
    package var bytes: UInt64
    /// One word of a fixed set.
    package var result: String
    package var isError: Bool

    package init(
        id: SpanID, parent: SpanID?, step: Step, begin: Duration, end: Duration, bytes: UInt64 = 0, result: String,
        isError: Bool = false
    ) {
        self.id = id
        self.parent = parent
        self.step = step
        self.begin = begin
        self.end = end
        self.bytes = bytes
        self.result = result
        self.isError = isError
    }

    package var duration: Duration { max(.zero, end - begin) }

    /// Whether the span stands for a whole task on this node. The other spans are parts of such a task.
    package var isHead: Bool {
        switch step {
        case .miss, .relay, .serve: true
        case .ask, .fill: false
        }
    }
}

/// The spans of one trace that this node made. Value type.
package struct Trace: Equatable, Sendable {
    package let id: TraceID
    /// The spans in the order in which they ended.
    package internal(set) var spans: [Span]
    /// Number of spans that were dropped because the trace was full.
    package internal(set) var dropped = 0
    /// Whether the trace failed or was slow. Such traces are kept longer than others.
    package internal(set) var isNotable = false

    /// The time from the first begin to the last end of the spans that stand for a whole task.
    package var duration: Duration {
        let heads = spans.filter(\.isHead)
        guard let begin = heads.map(\.begin).min(), let end = heads.map(\.end).max() else { return .zero }
        return max(.zero, end - begin)
    }
}
