import AgentTelemetry
import Catalogue
import ChunkCore
import Concurrency
import FetchScheduling
import Gossip
import Integrity
import LinuxSystem
import Logging
import Synchronization
import Telemetry

/// The images that this node mounts, and the parts that a mount needs before its first chunk: bootstrap, chunk indexes
/// and seek tables. Peers are asked before the registry, so that only one of a thousand nodes that mount an image at once
/// fetches them there. Thread-safe.
package final class ImageSharing: Sendable {
    /// Images that are shared, or are about to be.
    private let images: Mutex<SharedImages> = Mutex(SharedImages())
    private let view: ClusterView
    private let transfers: PeerTransfers
    private let trackers: Trackers
    private let blobs: SharedBlobs
    private let partTable: PartTable
    private let complaints: ChunkComplaints
    private let metadata: MetadataSharing

    init(
        _ view: ClusterView, transfers: PeerTransfers, trackers: Trackers, blobs: SharedBlobs, partTable: PartTable,
        complaints: ChunkComplaints, metadata: MetadataSharing
    ) {
        (self.view, self.transfers, self.trackers) = (view, transfers, trackers)
        self.blobs = blobs
        self.partTable = partTable
        self.complaints = complaints
        self.metadata = metadata
    }

    /// Declares the interest of this node in an image. A mount (`isMounting`) waits until a tracker has named other
    /// interested nodes, or the time is over. For an image that was here before, trackers are told later, little by
    /// little. Other blobs or another key replace those with which the image has joined before.
    /// - Parameter names: the source of `key`, and the image's name in the cluster view.
    package func join(
        _ image: Digest, from repository: String, blobs keys: [BlobKey], digests: [Digest?], key: ManifestKey?,
        names: (key: ImageKey, identity: ImageIdentity)? = nil, fileKeys: [Digest: ManifestKey] = [:],
        layers: Set<HeldLayer> = [], isMounting: Bool = true
    ) async {
        var new = SharedImage(image, from: repository, keys: keys, digests: digests, key: key, fileKeys: fileKeys)
        new?.layers = layers
        new?.imageKey = names?.key
        if let names { new?.identity = names.identity }
        if !digests.isEmpty, let parts = new?.parts { new?.provider = provider(of: parts, digests, in: image) }
        guard let shared = new else { return images.withLock { replace(image, by: nil, in: &$0) } }
        let isNew: Bool = images.withLock { images in
            guard images.all[image]?.keys != keys || images.all[image]?.key != key else { return false }
            replace(image, by: shared, in: &images)
            metadata.keep(shared.imageKey?.name(of: image) ?? image)
            return true
        }
        guard isNew else { return add(layers, to: image) }
        guard isMounting else { return }
        view.findHolders()
        let ids: [WireID] = shared.ids
        blobs.publish(ids)
        await trackers.seekAndConfirm(ids)
        trackers.seekAgain(ids) { [blobs] in blobs.publish(ids) }
    }

    /// Shares further layers of a joined image by themselves.
    package func add(_ layers: Set<HeldLayer>, to image: Digest) {
        images.withLock { images in
            guard var shared = images.all[image], !layers.isSubset(of: shared.layers) else { return }
            shared.layers.formUnion(layers.filter { $0.blob.map(shared.keys.contains) ?? true })
            replace(image, by: shared, in: &images)
            shareLayers(of: shared)
        }
    }

    private func replace(_ image: Digest, by new: SharedImage?, in images: inout SharedImages, alone: [BlobKey] = []) {
        let old: MetadataProvider? = images.all[image]?.provider
        if let key: ImageKey = images.all[image]?.imageKey, key != new?.imageKey {
            metadata.withdraw(key.name(of: image))
        }
        let unused: (ids: [WireID], layers: [LayerKey]) = images.set(new, for: image)
        if old !== new?.provider {
            if let provider = new?.provider { partTable.add(provider) }
            if let old { partTable.remove(old.parts.id, of: old) }
        }
        blobs.withdraw(unused.ids, and: alone)
        for layer in unused.layers { metadata.withdraw(layer.name) }
        for layer in new?.layers ?? [] { metadata.keep(layer.key.name) }
        blobs.register(new?.ids ?? [])
    }

    private func shareLayers(of image: SharedImage) {
        blobs.table.withLock { table in
            for layer in image.layers { if let blob = layer.blob { table.share(blob, asLayer: layer.key) } }
        }
    }

    /// The time to wait before a joined image is downloaded as a whole: see `TrackerSchedule.headStart`.
    package func headStart(for image: Digest) -> Duration {
        let ids: [WireID] = images.withLock { $0.all[image]?.blobs ?? [] }
        return view.state.withLock { TrackerSchedule.headStart(for: ids, own: view.own, $0.index) }
    }

    /// Shares the blobs of a joined image with peers, now that their layouts are known.
    package func share(_ blobs: [(key: BlobKey, layout: BlobLayout)], of image: Digest) {
        images.withLock { images in
            guard let shared = images.all[image] else { return }
            for (blob, (id, key)) in zip(blobs, zip(shared.blobs, shared.blobKeys)) {
                self.blobs.table.withLock { $0.share(blob.key, as: id, key: key, layout: blob.layout) }
                if let content = blob.layout.index.file {
                    partTable.add(
                        StoredFileProvider(
                            file: SharedFile(content, key: key), blob: id, blobs: self.blobs, complaints: complaints))
                }
            }
            shareLayers(of: shared)
        }
    }

    /// Forgets an image that is no longer here. `alone` are its blobs that no other image has.
    package func part(_ image: Digest, alone: [BlobKey]) {
        images.withLock { images in
            // An id goes with the last image that has it: the images that stay may be private.
            replace(image, by: nil, in: &images, alone: alone)
            metadata.withdraw(image)
        }
    }

    /// Whether an image is shared with every node of the cluster.
    package func isPublic(_ image: Digest) -> Bool { images.withLock { $0.all[image].map { $0.key == nil } ?? false } }

    /// False until the image has joined.
    package func isPrivate(_ image: Digest) -> Bool { images.withLock { $0.all[image]?.key != nil } }

    /// The key with which the image has joined.
    package func key(of image: Digest) -> ImageKey? { images.withLock { $0.all[image]?.imageKey } }

    /// By repository, the images whose keys no peer can derive.
    package var provisional: [String: [Digest]] {
        images.withLock { images in
            images.all.reduce(into: [:]) { found, image in
                if image.value.imageKey?.isProvisional == true {
                    found[image.value.repository, default: []].append(image.key)
                }
            }
        }
    }

    /// Whether a joined image has no key under which peers could request any of its data.
    package func isUnreachable(_ image: Digest) -> Bool {
        images.withLock { images in
            guard let shared = images.all[image], shared.imageKey?.isProvisional == true else { return false }
            return shared.layers.isEmpty && shared.blobKeys.allSatisfy { $0 == shared.key }
        }
    }

    /// The repository with which the image has joined.
    package func repository(of image: Digest) -> String? { images.withLock { $0.all[image]?.repository } }

    /// The name under which the cluster view shows an image to every member.
    package func publicRepository(of image: Digest) -> String? {
        images.withLock { $0.all[image]?.identity.publicRepository }
    }

    /// The shared images, by manifest.
    var identities: [Digest: ImageIdentity] { images.withLock { $0.all.mapValues(\.identity) } }

    func manifest(withBlob id: WireID) -> Digest? { images.withLock { $0.manifests(withBlob: id).first } }

    // MARK: - From peers

    /// Fetches a part of an image from a peer and verifies it. Returns a memory file that is not sealed. Nil when no
    /// peer gave the part, or the image is not shared.
    package func fetchPart(_ digest: Digest, size: UInt64, of image: Digest, isLastResort: Bool) async -> File? {
        guard size > 0, let shared = images.withLock({ $0.all[image] }), let part = shared.part(digest, size: size)
        else { return nil }
        let file: File? = await tolerating("cannot buffer a peer's image metadata") {
            let file = try File.memory(name: "part")
            let sender: NodeName? = try await transfers.fetch(
                part, of: shared.repository, into: file, within: PeerSearch.forever, isLastResort: isLastResort)
            return sender == nil ? nil : file
        }
        guard let file else { return nil }
        view.metrics.imageParts["peer"].increment(by: size)
        return file
    }

    // MARK: - For peers

    /// Makes a part of an image available to peers.
    package func offer(_ digest: Digest, of image: Digest, open: @escaping @Sendable () async throws -> File) {
        let id: WireID? = images.withLock { images in
            images.offer(digest, of: image, open: open)
            return images.all[image]?.parts.id
        }
        if let id { partTable.wake(id) }
    }

    /// Every part of a joined image is expected until it is offered.
    private func provider(of parts: PartSet, _ digests: [Digest?], in image: Digest) -> MetadataProvider {
        let opener: @Sendable (Int) -> SharedImage.Opener? = { [weak self] number in
            digests[number].flatMap { digest in self?.images.withLock { $0.all[image]?.offered[digest] } }
        }
        return MetadataProvider(parts) { [logger = view.logger] number in
            do { return try await opener(number)?() } catch {
                logger.warning("cannot serve image metadata", metadata: ["error": "\(error)"])
                return nil
            }
        } isComing: {
            opener($0) == nil
        }
    }
}
