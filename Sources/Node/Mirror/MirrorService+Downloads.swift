import AgentTelemetry
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import Downloads
import FetchScheduling
import Glibc
import HTTPTransfer
import LinuxSystem
import Logging
import OCISpec
import RegistryClient
import Synchronization
import Telemetry

// Streams blobs from peers and registries.
extension MirrorService {
    /// What a download needs to know of the request that begins it.
    struct BlobRequest: Sendable {
        let blob: Descriptor
        let image: MirrorImageTable.Image?
        let reference: Reference
        let access: MirrorAccess

        /// Requests with the same name share a download. That of a reported image must not join one with credentials.
        var downloadName: String { reference.name + (image?.isReported == true ? " (reported)" : "") }
    }

    /// containerd 1.7 aborts a pull that receives nothing, so a client that has waited this long gets a byte from the
    /// registry.
    private static let byteInterval: Duration = .seconds(10)
    /// containerd 2 notices only whole MiB, and by default waits five minutes for one. A client that has waited this long
    /// for a piece is left to the registry. That happens below 17 kB/s per layer.
    private static let maxPieceWait: Duration = .seconds(240)
    /// containerd stores a layer just after its last byte.
    private static let adoptionInterval: Duration = .milliseconds(100)

    /// containerd keeps nothing that pods pull.
    private var reliesOnContainerd: Bool { !dependencies.isForPods && dependencies.cache.reliesOnContainerd }

    /// Joins the download of a blob, or starts one.
    /// - Parameter replacesCached: the caller has seen a cached copy, and cannot use it.
    func download(_ request: BlobRequest, from offset: UInt64, replacesCached: Bool) throws(MirrorDownloads.Refusal)
        -> MirrorBytes.Source
    {
        let blob: Descriptor = request.blob
        guard blob.size <= LayerPieces.maxBlobSize, !dependencies.isForPods || blob.size <= dependencies.cache.quota
        else { throw .outcome(.size) }
        let reader: BlobStream.Reader = try downloads.join(
            blob, of: request.downloadName, from: offset,
            isCached: { !replacesCached && dependencies.cache.stored(blob) != nil },
            fetch: { [self] stream, avoidsPeers throws(MirrorDownloads.Failure) in
                do { try await fetch(request, into: stream, avoidsPeers: avoidsPeers) } catch {
                    throw report(error, request)
                }
            }, linger: { [self] in await handOver($0, request) })
        let waitingSince = Monitor<ContinuousClock.Instant?>(nil)
        return { [self] range, offset in
            let start: ContinuousClock.Instant = waitingSince.withLock { $0.take() } ?? .now
            while .now - start < Self.maxPieceWait {
                if let piece = try await reader.piece(with: range, within: Self.byteInterval) {
                    // Each of a pod's connections could hold a piece. The rest is relayed instead.
                    if dependencies.isForPods, case .memory = piece { throw MirrorDownloads.Failure.disk }
                    return .piece(piece)
                }
                guard offset < blob.size - 1, let byte = await Self.byte(at: offset, request) else { continue }
                waitingSince.withLock { $0 = start }
                return .byte(byte)
            }
            downloads.noteFailure(of: .init(blob: blob.digest, repository: request.downloadName))
            throw MirrorDownloads.Failure.registry
        }
    }

    /// Nil if the registry does not send it soon. The download may still succeed with peers.
    private static func byte(at offset: UInt64, _ request: BlobRequest) async -> UInt8? {
        let client: RegistryClient = request.access.client
        if offset > LayerPieces.size, client.ignoresRanges(request.reference.registry) { return nil }
        let buffer = BlobBuffer(capacity: 1)
        _ = try? await withTimeout(.seconds(5)) {
            try await client.blobRange(request.blob.digest, of: request.reference, range: offset..<offset + 1) {
                bytes in
                buffer.writeAll(bytes, at: 0)
                return .continue
            }
        }
        return buffer.bytes.first
    }

    private func fetch(_ request: BlobRequest, into stream: BlobStream, avoidsPeers: Bool) async throws {
        let (blob, cache, spools) = (request.blob, dependencies.cache, dependencies.spools)
        let name: (key: LayerKey, ignoresRanges: Bool)? = avoidsPeers ? nil : await name(of: request)
        var source: PieceSource = source(for: request, peers: name == nil ? nil : dependencies.cluster)
        source.ignoresRanges = name?.ignoresRanges == true
        let use: LayerSpool.Use = reliesOnContainerd && blob.size > BlobCache.smallSize ? .passing : .keeping
        let isShared: Bool = name != nil && spools.keepsPieces
        let isForPod = dependencies.isForPods
        let spool: LayerSpool = spools.begin(use, of: blob, key: name?.key, from: source) {
            if let draft = try cache.begin(blob, isForPod: isForPod) { return draft }
            guard isShared, !isForPod else { throw SystemError(ENOSPC, "keep mirror.quota") }
            return try BlobDraft(unnamedIn: spools.budget.directory)
        }
        var staysForPeers: Bool = false
        defer {
            spool.end(use)
            if !staysForPeers { spools.drop(spool) }
        }
        if isShared { await spools.announce([spool]) }
        let checksums: [PieceChecksum] = try await stream.run(spool.download(from: source), extra: extraPieces)
        // The registry has sent the whole blob, and the fetcher has counted only the pieces that were requested there.
        if source.ignoresRanges, case let unasked = spool.table.bytesFromPeers, unasked < blob.size {
            dependencies.mirrorMetrics.bytes["registry"].increment(by: unasked)
            dependencies.metrics.downloadedBytes["registry"].increment(by: unasked)
            if let image = request.image, !isForPod {
                dependencies.metrics.pulls.count(unasked, isFromPeer: false, of: image.manifest)
            }
        }
        await dependencies.disk.run {
            guard let draft = spool.takeDraft() else { return }
            _ = tolerating("cannot store a blob of the mirror") {
                try cache.commit(draft, as: blob, checksums: checksums, from: request.reference.name)
            }
        }
        await noteStored(request)
        if let name, isShared, cache.stored(blob) != nil { share(blob, key: name.key) }
        // The indexer may still need a pull's spool.
        staysForPeers = !spool.isOfMirror || isShared && !isForPod && cache.stored(blob) == nil && !reliesOnContainerd
        stream.finish(checksums)
    }

    private func source(for request: BlobRequest, peers: ClusterNode?) -> PieceSource {
        var fetcher = PieceFetcher(request.access.client, meter: dependencies.meter)
        // A config must not wait behind the pieces of other images.
        if request.blob.size <= LayerPieces.size { fetcher.priority = .onDemand }
        // containerd also gets the config of an image that the snapshotter pulls.
        if !dependencies.isForPods, let image = request.image,
            image.layers.contains(where: { $0.digest == request.blob.digest })
        {
            let pulls: PullHistory = dependencies.metrics.pulls
            pulls.beginInMirror(request.reference.name, image.manifest)
            fetcher.alsoCount { pulls.count($0, isFromPeer: $1, of: image.manifest) }
        }
        if let image = request.image, image.blobs.first?.digest == request.blob.digest,
            let manifest = manifests.find(image.manifest, in: image.repository)?.manifest,
            let observer = pullObserver.withLock({ $0 })
        {
            let pulled = request.reference.byDigest(image.manifest)
            fetcher.beforeRegistry { Task { await observer.onConfigRequest(pulled, manifest) } }
        }
        var source = PieceSource(
            origin: request.reference, fetcher: fetcher, peers: peers, engine: dependencies.engine,
            priority: dependencies.isForPods ? .prefetch : .demand, stalls: StalledDownloads(), work: dependencies.disk)
        // No piece is retried, since the client continues at the registry.
        source.timeout = .zero
        source.isForMirror = true
        source.onSent = { [sent = dependencies.mirrorMetrics.sentToPeers] in sent.increment(by: $0) }
        return source
    }

    private func noteStored(_ request: BlobRequest) async {
        dependencies.mirrorMetrics.cacheBytes.set(dependencies.cache.bytes)
        if request.image?.isReported == true {
            imageTable.withLock { $0.noteDownloadForReportedImage(request.blob.digest) }
        }
        await note(request.blob.digest, in: request.reference)
        if let image = request.image { await shareBlobs(of: image.manifest) }
    }

    /// Returns once the cache has the blob's lasting copy, or its clients have gone. They may request further ranges.
    private func handOver(_ stream: BlobStream, _ request: BlobRequest) async {
        let (blob, cache) = (request.blob, dependencies.cache)
        while !stream.isIdle, !isStopped.load(ordering: .relaxed) {
            if cache.stored(blob) != nil, !reliesOnContainerd || blob.size <= BlobCache.smallSize { return }
            let isStored: Bool = await dependencies.disk.run {
                cache.adopt(blob, checksums: stream.checksums, from: request.reference.name)
            }
            if isStored { return await noteStored(request) }
            try? await Task.sleep(for: Self.adoptionInterval)
        }
        if blob.size > BlobCache.smallSize, !dependencies.isForPods { cache.noteNotKept() }
    }

    /// Classifies, counts and logs the error of a download. Refused credentials lose their access.
    private func report(_ error: any Error, _ request: BlobRequest) -> MirrorDownloads.Failure {
        if case BlobStream.Interruption.abandoned = error { return .stopping }
        let failure: MirrorDownloads.Failure =
            switch (error as? RegistryError)?.code {
            case .unauthorized: .denied
            case .notFound: .missing
            case .digestMismatch: .wrongBytes
            case .localFile, nil: .disk
            default: .registry
            }
        let digest: Digest = request.blob.digest
        if failure == .denied { imageTable.withLock { $0.revoke(request.access, request.reference) } }
        // A pod could raise the node's alerts, and displace its events.
        if !dependencies.isForPods {
            dependencies.mirrorMetrics.failures[failure.reason].increment()
            dependencies.metrics.events.note(.sourceFailed, "mirror", "\(failure.reason): blob \(digest.short)")
        }
        let metadata: Logger.Metadata = [
            "repository": "\(request.reference.name)", "blob": "\(digest)", "reason": "\(failure.reason)",
            "error": "\(error)",
        ]
        if failure == .wrongBytes { dependencies.logger.error("the registry sent corrupt data", metadata: metadata) }
        dependencies.logger.warning(
            "the mirror could not fetch a blob; containerd falls back to the registry", metadata: metadata)
        return failure
    }
}
