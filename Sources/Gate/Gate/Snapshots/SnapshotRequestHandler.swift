import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import Synchronization

/// Carries out chunksnap's requests for images and layers, and keeps chunkd from taking them away: between the answer
/// to containerd and containerd's own mount, nothing else shows that they are needed. Thread-safe.
final class SnapshotRequestHandler: Sendable {
    private let images: ImageAdmin
    private let layers: SnapshotLayers
    /// Sends to chunkd, which has to know the mounted images, or it would not fetch for their readers.
    private let outbox: Outbox
    private let log: GateLog
    /// The native images that are mounted for containerd.
    private let held = Mutex<[Digest: (info: GateProtocol.ImageInfo, digests: ManifestDigests)]>([:])

    init(images: ImageAdmin, layers: SnapshotLayers, outbox: Outbox, log: GateLog) {
        (self.images, self.layers, self.outbox, self.log) = (images, layers, outbox, log)
    }

    /// Forgets all native images. A chunksnap that has just connected names again those that it needs.
    func forgetAll() { held.withLock { $0 = [:] } }

    /// The refusal of a request of chunkd; nil when the request may be carried out. The caller holds the turn.
    func refusal(of request: GateProtocol.Request) -> GateProtocol.Event? {
        switch request {
        case .closeImage(let digest), .removeImage(let digest):
            let isNeeded: Bool =
                held.withLock { $0[digest] != nil } || images.store.pulls.table.withLock { $0[digest] != nil }
                || images.store.chain(of: digest) != nil
            return isNeeded ? .refused(EBUSY, "image \(digest) is mounted for containerd") : nil
        default: return nil
        }
    }

    /// Answers from memory, since the admin thread may be busy with another image for seconds and a container's start
    /// must not wait for that. Nil if the request has to be queued.
    func answerAtOnce(_ request: GateProtocol.Request) -> GateProtocol.Event? {
        switch request {
        case .mountLayers(let ids): return layers.promise(ids).map { reply(for: ids, incomplete: $0) }
        case .openImage(let digest, mount: true, _):
            return held.withLock { $0[digest]?.info }.flatMap {
                images.mounts.isMountedForContainers(digest) ? .image($0) : nil
            }
        case .checkChain(let digest, let chains):
            return held.withLock { $0[digest]?.digests }.map { Self.check(chains, in: $0, of: digest) }
        case .closeImage(let digest):
            // Later requests for the image queue behind this one.
            held.withLock { $0[digest] = nil }
            return nil
        default: return nil
        }
    }

    private func reply(for ids: [UInt64], incomplete: Int) -> GateProtocol.Event {
        let padding = layers.padding(below: ids)
        return .reply(errno: 0, value: UInt64(incomplete), message: "\(padding.needed) \(padding.uniform)")
    }

    private static func check(_ chains: [Digest], in digests: ManifestDigests, of image: Digest) -> GateProtocol.Event {
        ChainID.layersAbove(chains, in: digests).map { .done(UInt64($0)) }
            ?? .refused(EINVAL, "image \(image) has other layers")
    }

    func carryOut(_ request: GateProtocol.Request, _ answer: @escaping SnapshotAnswer) {
        images.run { [self] results throws(StoreError) in
            if case .addLayer(let layer) = request {
                try layers.add(layer, after: results)
                return answer(.done())
            }
            try images.cleanups.reply(to: { () throws(StoreError) in try perform(request, results) }, with: answer)
        } refuse: { [log] error in
            // A missing image is no problem: chunksnap has it fetched.
            if error.errno != ENOENT {
                log.log(.warning, "request of chunksnap refused", ["error": "\(error)", "code": error.code.rawValue])
            }
            answer(.refused(error.errno, error.message))
        }
    }

    private func perform(
        _ request: GateProtocol.Request, _ results: StepResults
    ) throws(StoreError) -> GateProtocol.Event {
        switch request {
        case .openImage(let digest, let mount, _):
            try requireNative(digest)
            return .image(try open(digest, mount: mount, after: results))
        case .checkChain(let digest, let chains):
            try requireNative(digest)
            return Self.check(chains, in: try images.store.records.manifestDigests(of: digest), of: digest)
        case .closeImage(let digest):
            try requireNative(digest)
            try close(digest)
        case .findLayer(let manifest, let chain):
            try refuseWithheld(manifest)
            try requireSpace(forNewPullOf: manifest)
            try layers.find(chain, of: manifest, after: results)
        case .endPull(let manifest): images.pulls.abandon(manifest)
        case .mountLayers(let ids): return reply(for: ids, incomplete: try layers.mount(ids, after: results))
        case .removeSnapshot(let id):
            try layers.remove(id)
            return .done(1)
        default: break
        }
        return .done()
    }

    /// chunksnap then asks chunkd, as for an image that is not here.
    private func refuseWithheld(_ digest: Digest) throws(StoreError) {
        guard images.store.withheld.contains(digest) else { return }
        throw StoreError(.notFound, "image \(digest) is withheld", errno: ENOENT)
    }

    /// chunkd has reserved the space of the pulls that it has opened. Any other begins from a whole image.
    private func requireSpace(forNewPullOf digest: Digest) throws(StoreError) {
        guard images.store.pulls.table.withLock({ $0[digest] == nil }),
            let image = tolerating("cannot load an image", expecting: [ENOENT], { try images.blobs.load(digest) })
        else { return }
        try images.reservations.require(for: image)
    }

    private func requireNative(_ digest: Digest) throws(StoreError) {
        _ = try images.store.records.path(of: digest)
        guard try images.store.records.ociRecord(of: digest) == nil else {
            throw StoreError(.notFound, "image \(digest) is an OCI image", errno: ENOENT)
        }
    }

    private func open(_ digest: Digest, mount: Bool, after results: StepResults) throws(StoreError)
        -> GateProtocol.ImageInfo
    {
        let image = try images.blobs.load(digest)
        var info = try images.reports.info(image)
        guard mount else { return info }
        if !images.mounts.isMountedForContainers(digest) {
            if !info.mounted { try refuseWithheld(digest) }
            try images.reservations.require(for: image)
            try images.mounts.mount(image, forContainers: true, after: results)
            info = try images.reports.info(image)
            outbox.send(.image(info))
        }
        held.withLock { $0[digest] = (info, image.digests) }
        return info
    }

    private func close(_ digest: Digest) throws(StoreError) {
        held.withLock { $0[digest] = nil }
        try images.mounts.unmount(digest, despiteCopies: true)
        _ = images.mounts.detachCopies(of: digest)
        images.mounts.awaitEnd(of: digest)
        images.pulls.discard(digest)
        outbox.send(.image(images.reports.state(of: digest)))
    }
}
