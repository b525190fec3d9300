import AgentTelemetry
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import Downloads
import FetchScheduling
import Fetching
import Glibc
import ImageFormat
import ImageState
import LazyIndex
import LinuxSystem
import Logging
import OCISpec
import RegistryClient
import Telemetry

/// What a pull can use besides the registry.
package struct DownloadContext: Sendable {
    /// The downloads that are divided with peers, by the digest of the compressed layer.
    var pieces: [Digest: LayerSpool]
    /// By diff ID.
    package var copies: [Digest: [PeerCopy]]
    /// Finds the bases of a layer, given its index and its headers. Nil unless the node has an earlier build.
    package var deltas: (@Sendable (ChunkIndex, _ headers: [UInt8]) async -> DeltaPlan?)?
    /// The limit of a stored layer's archive, if the image has yet to prove that it has the layer.
    package var proofLimit: @Sendable (OCIImage.Layer) async throws -> UInt64? = { _ in nil }
    /// Gives the gate the layer's lazy index if that has appeared.
    package var lookForIndex: @Sendable (OCIImage.Layer) async -> IndexWatch.Finding = { _ in .never }
    /// Called when the gate has a layer, whichever pull has brought it.
    package var onArrived: @Sendable (OCIImage.Layer) -> Void = { _ in }
    /// Called when this pull has given the gate a layer.
    package var onWritten: @Sendable (OCIImage.Layer, _ origin: Reference, LayerPlan) async -> Void = { _, _, _ in }

    package init(pieces: [Digest: LayerSpool] = [:], copies: [Digest: [PeerCopy]] = [:]) {
        (self.pieces, self.copies) = (pieces, copies)
    }
}

/// Brings whole layers of OCI images to chunkgate: fetched in parallel ranges, decompressed here, and divided into
/// files and checked there.
package struct LayerPuller: Sendable {
    /// Requests beyond the smallest window of each layer, all layers together: 96 MiB of memory.
    private static let maxExtraRanges: Int = 24
    /// Layers of one image that are fetched at once. A layer keeps two CPUs busy, one here and one in the gate. With few
    /// CPUs, an image has as many as containerd fetches.
    private static let layersAtOnce: Int = min(8, max(3, Processors.usable / 2))
    private static let preheatedLayersAtOnce: Int = 3
    /// How long a layer waits for its last repository to recover. It is short, since containerd may have other mirrors.
    private static let timeout: Duration = .seconds(15)
    /// How long a pull for containers waits for a repository that sends nothing, or for another pull that does not help.
    private static let silenceLimit: Duration = .seconds(15)
    /// How long it waits for a download slot while it has none.
    private static let crowdedLimit: Duration = .seconds(5)

    /// Limit of bytes that a compressed layer may give while peers have a part in it. Their pieces are checked only at
    /// the layer's end, and a few false ones could fill the disk before. Real layers give two to five times their size.
    static func limitForPeers(_ size: UInt64) -> UInt64 { 10 * min(size, 1 << 50) + 32 << 20 }
    struct TooLong: Error {}
    private struct WrongStart: Error {}
    private struct Gone: Error {}
    private struct Blocked: Error, CustomStringConvertible { let description: String }

    private let fetcher: PieceFetcher
    package let gate: GateClient
    /// Threads that decompress.
    package let work: WorkQueue
    package let layers: KnownLayers
    package let metrics: AgentMetrics
    package let logger: Logger?
    package let engine: DownloadEngine
    package let stalls: StalledDownloads
    private let extraRanges: SharedAllowance = SharedAllowance(Self.maxExtraRanges)

    package init(
        registry: RegistryClient, gate: GateClient, layers: KnownLayers, work: WorkQueue, metrics: AgentMetrics,
        fetchQueue: FetchEventQueue? = nil, logger: Logger? = nil
    ) {
        let meter = DownloadMeter(
            admit: { try await fetchQueue?.pay(Int($0), isRegistry: $1 != nil) },
            record: { metrics.noteRange($1.map { "registry/\($0)" } ?? "peer", chunks: 0, bytes: $0, elapsed: $2) })
        var fetcher = PieceFetcher(registry, meter: meter)
        fetcher.silence = SilenceWatch(limit: Self.silenceLimit)
        self.fetcher = fetcher
        engine = DownloadEngine(
            hasWaitingReaders: { await fetchQueue?.hasWaitingReaders() ?? false },
            onAwaitedWork: { fetchQueue?.optionalWork.noteAwaitedWork() })
        stalls = StalledDownloads(logger: logger)
        self.gate = gate
        self.layers = layers
        self.work = work
        self.metrics = metrics
        self.logger = logger
    }

    /// - Parameter manifest: nil for the node's own work.
    package func source(_ origin: Reference, for manifest: ResolvedManifest?, peers: ClusterNode?) -> PieceSource {
        var fetcher: PieceFetcher = fetcher.acting(for: manifest?.request.requester)
        fetcher.silence?.endsRequests = manifest?.request.inheritedLayers != nil
        if let image: Digest = manifest?.digest {
            fetcher.alsoCount { [metrics] in metrics.pulls.count($0, isFromPeer: $1, of: image) }
        }
        return PieceSource(
            origin: origin, fetcher: fetcher, peers: peers, engine: engine,
            priority: manifest?.request.priority ?? .demand,
            stalls: stalls, work: work, checkRoom: manifest?.request.checkRoom)
    }

    /// Has the gate spare a stored layer or file in evictions. False if it is gone, and nil if another task uses it.
    /// - Parameter begin: begins its draft, and returns false if the gate has it.
    package func keep(_ layer: Digest, begin: @escaping @Sendable () async throws -> Bool) async throws -> Bool? {
        // Beginning it outside a flight would discard the draft of a running download.
        let (flight, isNew) = engine.flights.begin(layer) { [gate] in
            guard try await begin() else { return }
            await gate.giveUpLayer(layer)
            throw Gone()
        }
        guard isNew else { return nil }
        do { try await flight.wait() } catch is Gone { return false }
        return true
    }

    /// Has the gate spare a stored tar layer in evictions. False if it is gone.
    package func keep(_ layer: Digest) async throws -> Bool {
        if let isKept = try await keep(layer, begin: { [gate] in try await gate.beginLayer(layer) }) { return isKept }
        do throws(AgentError) { _ = try await gate.layerIndex(layer) } catch {
            guard error.errno == ENOENT else { throw error }
            return false
        }
        return true
    }

    /// Brings layers that the gate does not have. `progress` gets the number of compressed bytes that have come, each
    /// time.
    package func pull(
        _ layers: [OCIImage.Layer], of origins: [PieceSource], with routes: DownloadContext,
        progress: @escaping @Sendable (UInt64) -> Void
    ) async throws {
        let priority: DownloadPriority = origins.first?.priority ?? .demand
        let width: Int = priority == .preheat ? Self.preheatedLayersAtOnce : Self.layersAtOnce
        try await engine.pulling(layers.map(\.diffID), at: priority) {
            _ = try await layers.concurrentMap(width: width) {
                try await pull($0, among: layers.map(\.diffID), of: origins, routes, progress)
                try await continueAsProof($0, from: origins[0], routes)
                routes.onArrived($0)
            }
        }
    }

    /// Brings one layer, or waits for it when it is on its way already. When this call is cancelled, the download pauses,
    /// so that a pull that is repeated soon continues it.
    /// - Parameter siblings: all layers of the pull.
    private func pull(
        _ layer: OCIImage.Layer, among siblings: [Digest], of origins: [PieceSource], _ routes: DownloadContext,
        _ progress: @escaping @Sendable (UInt64) -> Void
    ) async throws {
        let shared: LayerSpool? = routes.pieces[layer.descriptor.digest]
        guard let source: PieceSource = origins.first else { throw CancellationError() }
        let (flight, isNew) = engine.flights.begin(layer.diffID) {
            // The call that began this may be cancelled before it ends.
            shared?.begin()
            defer { shared?.end() }
            let entry = source.download(layer.diffID, blob: layer.descriptor.digest, isFile: false)
            try await LargeWindow.claiming(for: source.origin.name) { window in
                try await engine.writing(entry) {
                    let pausing = origins.map { $0.pausing(withoutPullOf: engine) }
                    try await fetch(layer, of: pausing, routes, window, progress)
                }
            }
        }
        let silence: SilenceWatch? = source.fetcher.silence
        if isNew { return try await wait(for: flight, of: layer, among: siblings, isOwn: true, silence) }
        do { try await wait(for: flight, of: layer, among: siblings, isOwn: false, silence) } catch
            where !(error is Blocked)
        {
            // Another image's repository did not give it. This image's may.
            try Task.checkCancellation()
            return try await pull(layer, among: siblings, of: origins, routes, progress)
        }
        progress(layer.descriptor.size)
    }

    /// containerd would have a download of its own by now, unless another pull is getting the very same blob. So a pull
    /// for containers does not wait long for a slot or a large zstd window, for another blob that claims this diff ID, or
    /// for a silent repository.
    private func wait(
        for flight: SingleFlight<Digest, Void>.Flight, of layer: OCIImage.Layer, among siblings: [Digest], isOwn: Bool,
        _ silence: SilenceWatch?
    ) async throws {
        guard let silence, silence.endsRequests else { return try await flight.wait() }
        let interval: Duration = min(Self.crowdedLimit, silence.limit)
        var waited: Duration = .zero
        while try await flight.wait(atMost: interval) == nil {
            waited += interval
            let queue: DownloadQueue = engine.queue
            if let other = queue.writer(of: layer.diffID) {
                let isHelping: Bool = other.blob == layer.descriptor.digest && !silence.isSilent(other.repository)
                if isOwn || isHelping || waited < silence.limit { continue }
            } else {
                // Behind its own downloads, it waits longer.
                if waited < silence.limit * 2, !queue.isCrowdedOut(layer.diffID, among: siblings) { continue }
                if isOwn { flight.cancel() }
            }
            throw Blocked(description: "layer \(layer.diffID) is waiting for other downloads")
        }
    }

    /// Follows the layer's plan. `origins` is not empty.
    private func fetch(
        _ layer: OCIImage.Layer, of origins: [PieceSource], _ routes: DownloadContext, _ window: LargeWindow,
        _ progress: @escaping @Sendable (UInt64) -> Void
    ) async throws {
        let shared: LayerSpool? = routes.pieces[layer.descriptor.digest]
        let copies: [PeerCopy] = routes.copies[layer.diffID] ?? []
        var plan = LayerPlan(
            LayerPlan.Facts(
                repositories: origins.count, peerHasChunks: !copies.isEmpty,
                peerHasAllPieces: shared?.isCompleteOnPeer == true, hasEarlierBuild: routes.deltas != nil,
                isBackground: origins[0].isBackground(layer.diffID)))
        // A repeated download keeps its table, which knows the sources that have sent wrong bytes.
        var tables: [Int: PieceTable] = [:]
        var first: (any Error)?
        while !Task.isCancelled {
            switch plan.route {
            case .rebuild(let isLastResort):
                if let isNew = try await rebuild(from: copies, routes, origins[0], isLastResort: isLastResort, progress)
                {
                    if isNew { await routes.onWritten(layer, origins[0].origin, plan) }
                    return
                }
                if plan.step(after: .noUsableCopy) == .exhausted { throw first ?? CancellationError() }
            case .download(let number):
                let table: PieceTable =
                    shared?.table ?? tables[number] ?? PieceTable(layer.descriptor)
                tables[number] = table
                var download = PieceDownload(table: table, store: shared, source: origins[number])
                download.source.timeout = number == origins.count - 1 ? Self.timeout : .zero
                do {
                    if try await fetchUnlessIndexed(layer, download, routes, window, progress) {
                        if table.isFromPeers { plan.notePiecesFromPeers() }
                        await routes.onWritten(layer, download.source.origin, plan)
                    }
                    return
                } catch {
                    if Self.isCorruption(error) { noteCorrupt(download, error) }
                    switch plan.step(after: Self.failure(error, hasPiecesFromPeers: table.isFromPeers)) {
                    case .nextRoute: first = first ?? error
                    case .restart: break
                    case .refetch: if await !download.noteDigestMismatch() { throw Self.described(error, of: layer) }
                    case .fail: throw Self.described(error, of: layer)
                    case .exhausted: throw first ?? error
                    }
                }
            }
        }
        throw first ?? CancellationError()
    }

    package static func failure(_ error: any Error, hasPiecesFromPeers: Bool) -> LayerPlan.Failure {
        if let error = error as? RegistryError { return .registry(isOutage: error.isOutage) }
        if (error as? AgentError)?.errno == ENOENT { return .draftLost }
        if isOfBytes(error) { return .corruptData }
        return (error as? AgentError)?.refusal?.isFull == true
            ? .diskFull(hasPiecesFromPeers: hasPiecesFromPeers) : .other
    }

    private static func described(_ error: any Error, of layer: OCIImage.Layer) -> any Error {
        guard isOfBytes(error), !(error is AgentError) else { return error }
        return AgentError(.image, "layer \(layer.descriptor.digest) cannot be decompressed: \(error)")
    }

    /// Whether wrong bytes may have led to this error.
    static func isOfBytes(_ error: any Error) -> Bool {
        switch error {
        case is TooLong, is WrongStart, is LayerError, is ChunkIndex.Invalid: true
        case let error as AgentError: error.code == .gateRefused && [EINVAL, EIO, EFBIG, EBADMSG].contains(error.errno)
        default: LayerDecoder.isDamage(error)
        }
    }

    /// Unlike `isOfBytes`, this excludes intact layers that are unsupported or exceed a limit.
    static func isCorruption(_ error: any Error) -> Bool {
        switch error {
        case is WrongStart: true
        case let error as LayerError: error.code == .invalidArchive
        case let error as AgentError: error.refusal == .inputOutput
        default: LayerDecoder.isDamage(error)
        }
    }

    /// A download is verified as a whole, so it counts as one corrupt chunk.
    func noteCorrupt(_ download: PieceDownload, _ error: any Error) {
        metrics.mismatches.increment()
        logger?.error(
            "corrupt data in a download: discarded",
            metadata: [
                "blob": "\(download.table.blob.digest)", "repository": "\(download.source.origin.name)",
                "piecesFromPeers": "\(download.table.isFromPeers)", "error": "\(error)",
            ])
    }

    /// A download that is awaited and has far to go loses its draft when the layer's index appears.
    private func fetchUnlessIndexed(
        _ layer: OCIImage.Layer, _ download: PieceDownload, _ routes: DownloadContext, _ window: LargeWindow,
        _ progress: @escaping @Sendable (UInt64) -> Void
    ) async throws -> Bool {
        let remaining = Monitor<UInt64>(layer.descriptor.size)
        let watch = IndexWatch {
            guard remaining.withLock({ $0 }) >= IndexWatch.minRemaining else { return .never }
            return download.source.isBackground(layer.diffID) ? .notYet : await routes.lookForIndex(layer)
        }
        let isWritten: Bool? = try await watch.during {
            try await fetch(layer, download, window) { bytes in
                remaining.withLock { $0 -= min($0, bytes) }
                progress(bytes)
            }
        }
        if isWritten == nil { progress(remaining.withLock { $0 }) }
        return isWritten == true
    }

    /// False if the gate had the layer.
    private func fetch(
        _ layer: OCIImage.Layer, _ download: PieceDownload, _ window: LargeWindow,
        _ progress: @escaping @Sendable (UInt64) -> Void
    ) async throws -> Bool {
        let written: GzipCheckpoints.Notes?? = try await LayerFeed.writing(layer.diffID, to: gate, on: work) {
            try await write(layer, download, to: &$0, claiming: window, progress)
        }
        guard let notes = written else {
            progress(layer.descriptor.size)
            return false
        }
        noteWritten(layer)
        download.confirm()
        // Without checkpoints, chunks that are removed later are only reached from the layer's beginning.
        if let notes {
            await toleratingAbsence("cannot store gzip checkpoints") { try await layers.keep(notes, of: layer) }
        }
        return true
    }

    func noteWritten(_ layer: OCIImage.Layer) {
        layers.noteObtained(layer.pair)
        layers.forget(layer.diffID)
        layers.noteWritten(layer.diffID)
    }

    /// Gives the gate a whole layer. Returns the checkpoints where it can be entered.
    private func write(
        _ layer: OCIImage.Layer, _ download: PieceDownload, to feed: inout LayerFeed, claiming large: LargeWindow,
        _ progress: @escaping @Sendable (UInt64) -> Void
    ) async throws -> GzipCheckpoints.Notes? {
        let size = layer.descriptor.size
        // A checkpoint for each MiB takes a fifth of the inflating thread. Only repairs use them, and peers
        // that fall back to the registry.
        let spacing: UInt64 = GzipCheckpoints.wideSpacing * (size < 64 << 20 ? 1 : 4)
        let decoder = try LayerDecoder(
            layer.compression, notingCheckpoints: .every(spacing, size: size), claiming: large)
        let table: PieceTable = download.table
        var pieces: OrderedDownload<[UInt8]> = download.pieces(
            of: layer.diffID, guaranteed: PieceWindow.bounds.lowerBound, extra: extraRanges, download.bytes)
        defer {
            pieces.close()
            table.freeBuffers()
        }
        var window: PieceWindow = PieceWindow()
        while let piece = try await pieces.next(window: window.pieces) {
            window.note(piece.elapsed, wasAwaited: piece.wasAwaited)
            let bytes: [UInt8] = piece.value
            progress(UInt64(bytes.count))
            // A mislabelled layer is decoded as what its bytes say, so a peer's garbage would pass for a plain archive.
            if piece.number == 0, layer.compression.corrected(by: bytes) != layer.compression, table.isFromPeers {
                let start: [UInt8] = try await download.source.fetcher
                    .piece(0..<min(size, 512), of: layer.descriptor, in: download.source.origin)
                guard bytes.starts(with: start) else { throw WrongStart() }
            }
            decoder.add(bytes)
            try await feed.drain(
                { _ = try decoder.next($0, $1) },
                check: { if $0 > Self.limitForPeers(size), table.isFromPeers { throw TooLong() } })
        }
        return try await work.run { try decoder.finishNotes() }
    }
}
