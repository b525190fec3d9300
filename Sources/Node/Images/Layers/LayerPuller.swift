import AgentTelemetry
import ChunkModel
import Cluster
import Concurrency
import ControlAPI
import Fetching
import Glibc
import ImageFormat
import LazyIndex
import LinuxSystem
import Logging
import OCISpec
import RegistryClient

/// Brings whole layers of ordinary images to chunkgate: fetched in parallel ranges, decompressed here, and divided into
/// files and checked there.
package struct LayerPuller: Sendable {
    /// Requests beyond the smallest window of each layer, all layers together: 96 MiB of memory.
    private static let maxExtraRanges: Int = 24
    /// Layers that are fetched at once: of one image, of one registry, and of all. A layer keeps two CPUs busy, one here
    /// and one in the gate. With few CPUs, an image has as many as containerd fetches.
    private static let layersAtOnce: Int = min(8, max(3, Processors.usable / 2))
    private static let (layersPerRegistry, allLayersAtOnce) = (layersAtOnce + 1, 16)
    /// Layers of one background pull at once. Two such pulls leave ten of all turns to others.
    private static let backgroundLayersAtOnce: Int = 3
    /// How long a layer waits for its last repository to recover. It is short, since containerd may have other mirrors.
    private static let patience: Duration = .seconds(15)
    /// Files with decompressed bytes per layer. While the gate reads one, the next is filled.
    private static let files = 2
    /// Bytes in one file, about. The gate takes at most 16 MiB.
    private static let fileSize = 4 << 20

    /// Limit of bytes that a compressed layer may give while peers have a part in it. Their pieces are checked only at
    /// the layer's end, and a few false ones could fill the disk before. Real layers give two to five times their size.
    private static func limitForPeers(_ size: UInt64) -> UInt64 { 10 * min(size, 1 << 50) + 32 << 20 }
    private struct TooLong: Error {}
    private struct WrongStart: Error {}

    private let fetcher: LayerFetcher
    let gate: GateClient
    /// Threads that decompress.
    let work: WorkQueue
    let layers: KnownLayers
    let metrics: AgentMetrics
    private let flights: SingleFlight<String, Void> = SingleFlight(idleTimeout: .seconds(60))
    let turns = Turns(each: Self.layersPerRegistry, all: Self.allLayersAtOnce)
    let priority: PullPriority
    let stalls: StalledDownloads
    private let extraRanges: SharedAllowance = SharedAllowance(Self.maxExtraRanges)

    package init(
        registry: RegistryClient, gate: GateClient, layers: KnownLayers, work: WorkQueue, metrics: AgentMetrics,
        pipeline: FetchPipeline? = nil, logger: Logger? = nil
    ) {
        let meter = DownloadMeter(
            admit: { try await pipeline?.pay(Int($0), isRegistry: $1 != nil) },
            record: { metrics.noteRange($1.map { "registry/\($0)" } ?? "peer", chunks: 0, bytes: $0, elapsed: $2) })
        fetcher = LayerFetcher(registry, meter: meter)
        priority = PullPriority { await pipeline?.hasWaitingReaders() ?? false }
        stalls = StalledDownloads(logger: logger)
        self.gate = gate
        self.layers = layers
        self.work = work
        self.metrics = metrics
    }

    /// - Parameter manifest: nil for the node's own work.
    func source(_ origin: Reference, for manifest: ImageManifest?, peers: ClusterNode?) -> PieceSource {
        PieceSource(
            origin: origin, fetcher: fetcher.acting(for: manifest?.requester), peers: peers, priority: priority,
            isPrefetch: manifest?.isPrefetch == true, stalls: stalls, work: work)
    }

    /// Brings layers that the gate does not have. `progress` gets the number of compressed bytes that have come, each
    /// time.
    /// - Parameter shared: divides the work with peers; nil when only the registry is asked.
    func pull(
        _ layers: [OrdinaryImage.Layer], of origins: [PieceSource], with shared: SharedPull?,
        progress: @escaping @Sendable (UInt64) -> Void
    ) async throws {
        let width: Int = PullPriority.background == nil ? Self.layersAtOnce : Self.backgroundLayersAtOnce
        try await priority.pulling(layers.map(\.archive), isPrefetch: origins.contains(where: \.isPrefetch)) {
            _ = try await layers.concurrentMap(width: width) { try await pull($0, of: origins, shared, progress) }
        }
    }

    /// Brings one layer, or waits for it when it is on its way already. It goes on coming when this call is cancelled,
    /// so that a command that is repeated finds more of it here.
    private func pull(
        _ layer: OrdinaryImage.Layer, of origins: [PieceSource], _ shared: SharedPull?,
        _ progress: @escaping @Sendable (UInt64) -> Void
    ) async throws {
        // The gate takes one copy of an archive at a time.
        let (flight, isNew) = flights.begin("\(layer.archive)") {
            // The call that began this may be cancelled before it ends.
            shared?.begin([layer.descriptor.digest])
            defer { shared?.end() }
            // A background pull has its own queue, so that no pod waits for the end of its layers.
            let source: Reference? = origins.first?.origin
            let queue: String? = PullPriority.background == nil ? source?.registry : source?.description
            try await turns.run(queue ?? "") {
                try await fetch(layer, of: origins, shared, progress)
            }
        }
        if isNew { return try await flight.wait() }
        do { try await flight.wait() } catch {
            // Another image's repository did not give it. This image's may.
            try Task.checkCancellation()
            return try await pull(layer, of: origins, shared, progress)
        }
        progress(layer.descriptor.size)
    }

    private func fetch(
        _ layer: OrdinaryImage.Layer, of origins: [PieceSource], _ shared: SharedPull?,
        _ progress: @escaping @Sendable (UInt64) -> Void
    ) async throws {
        var first: (any Error)?
        for (number, var source) in origins.enumerated() where !Task.isCancelled {
            source.patience = number == origins.count - 1 ? Self.patience : .zero
            let download = PieceDownload(
                table: shared?.tables[layer.descriptor.digest] ?? PieceTable(layer.descriptor), store: shared,
                source: source)
            while true {
                do { return try await fetch(layer, download, progress) } catch {
                    // Another repository helps only if this one did not give the layer.
                    if error is RegistryError {
                        first = first ?? error
                        break
                    }
                    // Wrong bytes of a peer may also be what has filled the disk.
                    let isFull = (error as? AgentError)?.refusal?.isFull == true
                    guard Self.isOfBytes(error) || isFull && download.table.isFromPeers else { throw error }
                    if await download.doubt() { continue }
                    if error is AgentError { throw error }
                    throw AgentError(.image, "layer \(layer.descriptor.digest) cannot be decompressed: \(error)")
                }
            }
        }
        throw first ?? CancellationError()
    }

    /// Whether wrong bytes may have led to this error.
    private static func isOfBytes(_ error: any Error) -> Bool {
        switch error {
        case is RegistryError, is CancellationError, is SystemError: false
        case let error as AgentError: error.code == .gateRefused && ![ENOSPC, EDQUOT, EAGAIN].contains(error.errno)
        default: true
        }
    }

    private func fetch(
        _ layer: OrdinaryImage.Layer, _ download: PieceDownload,
        _ progress: @escaping @Sendable (UInt64) -> Void
    ) async throws {
        guard try await gate.beginLayer(layer.archive) else { return progress(layer.descriptor.size) }
        var sending: [Task<Void, any Error>] = []
        let notes: LayerPlaces.Notes?
        do { notes = try await write(layer, download, &sending, progress) } catch {
            // A piece that is under way would go into the next try.
            for send in sending { _ = await send.result }
            await gate.giveUpLayer(layer.archive)
            throw error
        }
        try await gate.endLayer(layer.archive)
        layers.noteObtained(layer.pair)
        layers.forget(layer.archive)
        download.confirm()
        // Without places, chunks that are removed later are only reached from the layer's beginning.
        if let notes { try? await layers.keep(notes, of: layer) }
    }

    /// Gives the gate a whole layer. Returns the places where it can be entered.
    private func write(
        _ layer: OrdinaryImage.Layer, _ download: PieceDownload,
        _ sending: inout [Task<Void, any Error>], _ progress: @escaping @Sendable (UInt64) -> Void
    ) async throws -> LayerPlaces.Notes? {
        let decoder = try LayerDecoder(layer.compression, notingPlaces: .every(LayerPlaces.wideSpacing))
        let size = layer.descriptor.size
        let table: PieceTable = download.table
        var pieces: OrderedDownload<[UInt8]> = download.pieces(
            of: layer.archive, guaranteed: PieceWindow.bounds.lowerBound, extra: extraRanges, download.bytes)
        defer {
            pieces.close()
            table.freeBuffers()
        }
        var window: PieceWindow = PieceWindow()
        let files = try (0..<Self.files).map { _ in try File.memory(name: "layer") }
        var (turn, written) = (0, UInt64(0))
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
            while true {
                // This file was sent `files` turns ago.
                if sending.count == Self.files { try await sending.removeFirst().value }
                let file = files[turn % Self.files]
                let count = try await work.run {
                    var count = 0
                    _ = try decoder.next(Self.fileSize) { piece in
                        try file.writeAll(piece, at: UInt64(count))
                        count += piece.count
                    }
                    return count
                }
                if count == 0 { break }
                turn += 1
                written += UInt64(count)
                if written > Self.limitForPeers(size), table.isFromPeers { throw TooLong() }
                let previous = sending.last
                sending.append(
                    Task { [gate] in
                        // The gate needs the bytes in order.
                        try await previous?.value
                        try await gate.appendLayer(layer.archive, file, count: count)
                    })
            }
        }
        for send in sending { try await send.value }
        return try await work.run { try decoder.finishNotes() }
    }
}
