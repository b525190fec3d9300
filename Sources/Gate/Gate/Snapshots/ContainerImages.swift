import ChunkModel
import Glibc
import Integrity
import LinuxSystem
import Synchronization

/// The images that are mounted for containerd because chunksnap asked for it. chunkd may not unmount them: between the
/// answer to containerd and containerd's own mount, nothing else shows that they are needed. All calls except
/// `forgetAll` come on the admin thread.
final class ContainerImages: Sendable {
    private let images: ImageAdmin
    /// Sends to chunkd, which has to know the mounted images, or it would not fetch for their readers.
    private let outbox: Outbox
    private let log: GateLog
    private let held = Mutex<Set<Digest>>([])
    /// Chain IDs by image. containerd asks for the size of every snapshot again and again.
    private let chains = Mutex<[Digest: [Digest]]>([:])
    /// Limit of images in `chains`: as many as the gate takes in.
    private static let maxChains = 4096

    init(images: ImageAdmin, outbox: Outbox, log: GateLog) {
        (self.images, self.outbox, self.log) = (images, outbox, log)
    }

    /// Forgets all images. A chunksnap that has just connected names again those that it needs.
    func forgetAll() { held.withLock { $0 = [] } }

    /// The refusal of a request of chunkd; nil when the request may be carried out.
    func refusal(of request: GateProtocol.Request) -> GateProtocol.Event? {
        guard case .closeImage(let digest) = request, held.withLock({ $0.contains(digest) }) else { return nil }
        return .refused(EBUSY, "image \(digest) is mounted for containerd")
    }

    func carryOut(_ request: GateProtocol.Request, _ answer: SnapshotAnswer) {
        images.turn.withLock { isStopping in
            guard isStopping else { return perform(request, answer) }
            answer(.refused(EAGAIN, "chunkgate is stopping"))
        }
    }

    private func perform(_ request: GateProtocol.Request, _ answer: SnapshotAnswer) {
        do throws(StoreError) {
            switch request {
            case .openImage(let digest, let mount, _):
                try requireNative(digest)
                answer(.image(try open(digest, mount: mount)))
            case .checkChain(let digest, let chains):
                try requireNative(digest)
                let digests: ManifestDigests = try images.store.records.manifestDigests(of: digest)
                guard let above = ChainID.layersAbove(chains, in: digests) else {
                    return answer(.refused(EINVAL, "image \(digest) has other layers"))
                }
                answer(.done(UInt64(above)))
            case .openLayers(let digest, let chain):
                let chains = try chains(of: digest)
                guard let place = chains.firstIndex(of: chain) else {
                    throw StoreError(
                        .notFound, "image \(digest) with layers \(chain) is not on this node", errno: ENOENT)
                }
                _ = try open(digest, mount: true)
                answer(.done(UInt64(chains.count - 1 - place)))
            case .openChain(let chain, let mount):
                guard let digest = try image(of: chain) else {
                    throw StoreError(.notFound, "no image has exactly the layers \(chain)", errno: ENOENT)
                }
                answer(.image(try open(digest, mount: mount)))
            case .openOrdinary(let chain, let mount):
                let digest = if let known = try image(of: chain) { known } else { try buildBase(chain) }
                answer(.image(try open(digest, mount: mount)))
            case .closeImage(let digest):
                try close(digest)
                answer(.done())
            default: break
            }
        } catch {
            // A missing image is no problem: chunksnap has it fetched.
            if error.errno != ENOENT {
                log.log(.warning, "request of chunksnap refused", ["error": "\(error)", "code": error.code.rawValue])
            }
            answer(.refused(error.errno, error.message))
        }
    }

    /// Pods may run on the lower layers of an ordinary image alone, so chunksnap names those by their chain.
    private func requireNative(_ digest: Digest) throws(StoreError) {
        _ = try images.store.records.path(of: digest)
        guard try images.store.records.ordinaryParts(of: digest) == nil else {
            throw StoreError(.notFound, "image \(digest) is an OCI image", errno: ENOENT)
        }
    }

    private func open(_ digest: Digest, mount: Bool) throws(StoreError) -> GateProtocol.ImageInfo {
        let image = try images.blobs.load(digest)
        var info = try images.info(image)
        guard mount else { return info }
        if !info.mounted {
            try images.mounts.mount(image)
            info = try images.info(image)
            outbox.send(.image(info))
        }
        held.withLock { _ = $0.insert(digest) }
        return info
    }

    /// The chain IDs of an ordinary image's layers, lowest first. Empty for other images and for those that are not here.
    private func chains(of digest: Digest) throws(StoreError) -> [Digest] {
        if let known = chains.withLock({ $0[digest] }) { return known }
        // Anyone can compute the layer IDs of a model, and list them in a container image.
        guard let parts = try images.store.records.ordinaryParts(of: digest), !parts.isOfModel else { return [] }
        let found = ChainID.all(of: parts.layers.map(\.archive))
        if !found.isEmpty {
            chains.withLock { chains in
                if chains.count >= Self.maxChains { chains = [:] }
                chains[digest] = found
            }
        }
        return found
    }

    /// The image whose layers are exactly those of a chain. Images that containers use already come first.
    private func image(of chain: Digest) throws(StoreError) -> Digest? {
        let used = held.withLock { $0 }
        let candidates =
            used.sorted() + (try images.store.directory.imageDigests()).filter { !used.contains($0) }.sorted()
        for digest in candidates {
            // A damaged image does not hide the others.
            if let chains = try? chains(of: digest), chains.last == chain { return digest }
        }
        return nil
    }

    /// Builds an image from the lower layers of another, as chunkd does when it runs. They must be complete.
    private func buildBase(_ chain: Digest) throws(StoreError) -> Digest {
        for digest in try images.store.directory.imageDigests() {
            guard let last = (try? chains(of: digest))?.firstIndex(of: chain),
                let parts = try images.store.records.ordinaryParts(of: digest)
            else { continue }
            let layers = Array(parts.layers[...last])
            guard try OrdinaryParts.blobs(of: layers).map(images.store.blobs.blob).allSatisfy(\.isGraduated) else {
                continue
            }
            let base = BaseImage(layers)
            let files = try attempt("describe the layers \(chain)") { () throws(SystemError) in try base.files() }
            return try images.opener.openOrdinary(base.digest, files, mount: false).digest
        }
        throw StoreError(.notFound, "no image begins with the complete layers \(chain)", errno: ENOENT)
    }

    private func close(_ digest: Digest) throws(StoreError) {
        held.withLock { _ = $0.remove(digest) }
        try images.mounts.unmount(digest)
        outbox.send(.image(try images.info(try images.blobs.load(digest))))
    }
}
