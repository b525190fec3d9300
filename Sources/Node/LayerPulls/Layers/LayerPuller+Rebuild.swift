import AgentTelemetry
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import Downloads
import Fetching
import ImageState
import LazyIndex
import LinuxSystem
import Logging
import OCISpec
import RegistryClient
import Telemetry

// A layer without a usable index is put together from a peer's chunks. The gate verifies it like a download.
extension LayerPuller {
    private static let runsAtOnce: Int = 4

    /// Nil if none of the copies could be used, so that the layer has to be downloaded. False if the gate had it.
    /// - Parameter isLastResort: the registry has failed, so peers in backoff are asked too.
    func rebuild(
        from copies: [PeerCopy], _ routes: DownloadContext, _ source: PieceSource, isLastResort: Bool,
        _ progress: @escaping @Sendable (UInt64) -> Void
    ) async throws -> Bool? {
        var tried: Set<Digest?> = []
        for copy in copies where !tried.contains(copy.document.chunks?.digest) {
            do {
                if let blob = copy.blob, await !copy.cluster.findsCompleteCopy(under: [copy.key.id(of: blob)]) {
                    tried.insert(blob.index)
                    continue
                }
                return try await rebuild(from: copy, routes, source, isLastResort: isLastResort, progress)
            } catch {
                try Task.checkCancellation()
                if error is NoSupplier { tried.insert(copy.document.chunks?.digest) }
                if (error as? AgentError)?.refusal?.isFull == true { throw error }
                if Self.isOfBytes(error) {
                    copy.cluster.metadata.noteWrongMetadata(of: copy.key.name, from: copy.peer)
                }
                logger?.info(
                    "a layer could not be rebuilt from a peer",
                    metadata: ["layer": "\(copy.layer.diffID)", "peer": "\(copy.peer)", "error": "\(error)"])
            }
        }
        return nil
    }

    private struct NoSupplier: Error, CustomStringConvertible {
        let description: String = "no peer delivers all of its chunks"
    }

    private func rebuild(
        from copy: PeerCopy, _ routes: DownloadContext, _ source: PieceSource, isLastResort: Bool,
        _ progress: @escaping @Sendable (UInt64) -> Void
    ) async throws -> Bool {
        let layer: OCIImage.Layer = copy.layer
        let limit: UInt64 = Self.limitForPeers(layer.descriptor.size)
        let headers: [UInt8] = try await copy.read(.headers, copy.document.headers)
        let assembler = try ArchiveAssembler(headers: headers)
        var blob: PeerBlob?
        if let part = copy.document.chunks, let key = copy.blob {
            blob = PeerBlob(key, index: try ChunkIndex(caibx: try await copy.read(.chunks, part)), key: copy.key)
        }
        // The registry's copy of such a layer is small.
        guard blob?.index.rawSize ?? 0 <= limit else { throw NoSupplier() }
        if let index = blob?.index, let plan = await routes.deltas?(index, headers) {
            blob?.use(plan, of: copy.cluster.deltas)
        }
        let isNew: Bool? = try await LayerFeed.writing(layer.diffID, to: gate, on: work) { feed in
            var runs: OrderedDownload<[UInt8]>? = blob.map { chunks(of: $0, copy, source, isLastResort: isLastResort) }
            defer { runs?.close() }
            var reported: UInt64 = 0
            while true {
                try await feed.drain({ _ = try assembler.next($0, $1) }, check: { if $0 > limit { throw TooLong() } })
                guard let run = try await runs?.next(window: Self.runsAtOnce), let size = blob?.index.rawSize else {
                    break
                }
                assembler.add(run.value)
                let share = UInt64(Double(layer.descriptor.size) * Double(run.value.count) / Double(size))
                progress(share)
                reported += share
            }
            progress(layer.descriptor.size - min(reported, layer.descriptor.size))
            return true
        }
        guard isNew != nil else {
            progress(layer.descriptor.size)
            return false
        }
        noteWritten(layer)
        metrics.rebuiltLayers.increment()
        // Without checkpoints, chunks that are removed later are only reached from the layer's beginning.
        if let part = copy.document.checkpoints {
            do { try await layers.add(checkpoints: copy.read(.checkpoints, part), of: layer.pair) } catch {
                if !(error is PeerLacksPart) { ToleratedErrors.note("cannot copy gzip checkpoints", error) }
            }
        }
        return true
    }

    private func chunks(of blob: PeerBlob, _ copy: PeerCopy, _ source: PieceSource, isLastResort: Bool)
        -> OrderedDownload<[UInt8]>
    {
        let runs: [Range<Int>] = blob.runs
        @Sendable func size(_ number: Int) -> UInt64 { runs[number].reduce(0) { $0 + UInt64(blob.index[$1].size) } }
        return OrderedDownload(
            count: runs.count, guaranteed: Self.runsAtOnce,
            admit: { try await source.admit(size($0), of: copy.layer.diffID) },
            fetch: { number in
                if let own: [UInt8] = await work.run({ blob.copy(of: runs[number]) }) { return own }
                let stored = copy.layer.descriptor.share(size(number), of: blob.index.rawSize)
                let found = try await source.fetcher.fromPeers(size: size(number), storedSize: stored) { timeout in
                    try await copy.cluster.transfers
                        .fetch(
                            runs[number], of: blob, in: source.origin.name, within: timeout, isLastResort: isLastResort,
                            isBackground: source.isBackground(copy.layer.diffID), on: work)
                }
                guard let found else { throw NoSupplier() }
                return found
            })
    }
}
