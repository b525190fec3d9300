import ChunkCore
import Cluster
import Concurrency
import Integrity
import OCISpec
import Synchronization
import Telemetry

/// Serves peers the blobs of one image from the mirror's cache: docs/internals/formats/mirror.md, "Among peers".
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
    private var running: MirrorService? { service.flatMap { $0.isStopped.load(ordering: .relaxed) ? nil : $0 } }

    var residency: PartResidency {
        var residency = PartResidency(.active, count: blobs.count)
        for (number, blob) in blobs.enumerated() {
            residency.note(number, isHere: cache.has(blob.digest, size: blob.size))
        }
        return residency
    }

    func read(_ number: Int, mayFetch: Bool, wait: Duration) async -> PartAnswer {
        await running?.whole(blobs[number], of: parts.id, mayFetch: mayFetch, wait: wait) ?? .absent
    }

    /// Opening hashes the blob, and removes it if it is damaged.
    func handleComplaint(about number: Int, from peer: NodeName) async {
        _ = await running?.open(blobs[number].digest, size: blobs[number].size, trust: .zero)
    }
}

extension MirrorService {
    /// Bytes that were hashed within this time are given to peers without another check, since peers hash them anyway.
    static let peerTrust = Duration.seconds(600)

    fileprivate func whole(_ blob: Descriptor, of id: WireID, mayFetch: Bool, wait: Duration) async -> PartAnswer {
        guard let image = imageTable.withLock({ $0.image(named: id) }) else { return .absent }
        let isHere = dependencies.cache.has(blob.digest, size: blob.size) || downloads.running(blob.digest) != nil
        if isHere, !(await isOf(image.repository, blob.digest, image.access(now: now))) { return .absent }
        if let lease = await open(blob.digest, size: blob.size, trust: Self.peerTrust) { return here(lease) }
        var running: MirrorDownloads.Running? = downloads.running(blob.digest)
        // `mayFetch` is true for a node that rendezvous hashing places below this one. The download uses the access
        // that pulled the image's manifest here. If it is refused, the peer asks the next node, or the registry.
        if running == nil, mayFetch, !Task.isCancelled, let access = image.access(now: now) {
            running = try? download(blob, image, image.repository, access)
        }
        guard let running, running.download.blob.size == blob.size else { return .absent }
        do { return try await running.flight.wait(atMost: wait).map(here) ?? .coming } catch {
            return error is CancellationError ? .coming : .absent
        }
    }

    private func here(_ lease: BlobCache.Lease) -> PartAnswer {
        let sent = dependencies.mirrorMetrics.sentToPeers
        return .here(lease.file) { isSent in if isSent { sent.increment(by: lease.size) } }
    }
}
