import ChunkCore
import Cluster
import Concurrency
import Integrity
import OCISpec
import Synchronization
import Telemetry

/// Serves peers the blobs of one image whole, from the mirror's cache: docs/internals/formats/mirror.md, "Among peers".
/// Only releases up to 0.3.0 request a blob of several pieces this way.
struct MirrorProvider: PartProvider {
    let parts: PartSet
    private let blobs: [Descriptor]
    private let cache: BlobCache
    /// Weak, because it refers to the cluster.
    private weak var service: MirrorService?

    init(_ manifest: Digest, _ blobs: [Descriptor], key: ManifestKey?, of service: MirrorService) {
        parts = PartSet(manifest, blobs, key: key)
        self.blobs = blobs
        cache = service.dependencies.cache
        self.service = service
    }

    var owner: AnyObject { cache }

    var residency: PartResidency {
        var residency = PartResidency(.active, count: blobs.count)
        for (number, blob) in blobs.enumerated() {
            residency.note(number, isHere: cache.has(blob.digest, size: blob.size))
        }
        return residency
    }

    func read(_ number: Int, mayFetch: Bool, wait: Duration) async -> PartAnswer {
        await service?.ifRunning?.whole(blobs[number], of: parts.id, mayFetch: mayFetch, wait: wait) ?? .absent
    }

    /// Opening hashes the blob, and removes it if it is damaged.
    func handleComplaint(about number: Int, from peer: NodeName) async {
        _ = await service?.ifRunning?.open(blobs[number].digest, size: blobs[number].size, trust: .zero)
    }
}

extension MirrorService {
    /// Bytes that were hashed within this time are given to peers without another check, since peers hash them anyway.
    static let peerTrust = Duration.seconds(600)

    var ifRunning: MirrorService? { isStopped.load(ordering: .relaxed) ? nil : self }

    fileprivate func whole(_ blob: Descriptor, of id: WireID, mayFetch: Bool, wait: Duration) async -> PartAnswer {
        guard let image = imageTable.withLock({ $0.image(named: id) }) else { return .absent }
        let isCached: Bool = dependencies.cache.has(blob.digest, size: blob.size)
        if isCached, await !isForeign(blob.digest, to: image.repository) {
            guard await isOf(image.repository, blob.digest, image.access(now: now)) else { return .absent }
            if let lease = await open(blob.digest, size: blob.size, trust: Self.peerTrust) { return here(lease) }
        }
        var running: MirrorDownloads.Running? = downloads.running(blob.digest)
        // `mayFetch` is true for a node that rendezvous hashing places below this one. The download uses the access
        // that pulled the image's manifest here. If it is refused, the peer asks the next node, or the registry.
        if running == nil, mayFetch, !Task.isCancelled, let access = image.access(now: now) {
            do throws(MirrorDownloads.Refusal) {
                running = try download(blob, image, image.repository, access, replacesCached: isCached)
            } catch {
                if case .cached = error { return .coming }
            }
        }
        guard let running, running.download.blob.size == blob.size, running.isFrom(image.repository.registry),
            await isOf(image.repository, blob.digest, image.access(now: now))
        else { return .absent }
        do { return try await running.flight.wait(atMost: wait).map(here) ?? .coming } catch {
            return error is CancellationError ? .coming : .absent
        }
    }

    private func here(_ lease: BlobCache.Lease) -> PartAnswer {
        let sent = dependencies.mirrorMetrics.sentToPeers
        return .here(lease.file) { isSent in if isSent { sent.increment(by: lease.size) } }
    }
}
