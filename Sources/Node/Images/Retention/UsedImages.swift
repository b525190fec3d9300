import AgentTelemetry
import Catalogue
import ChunkCore
import Cluster
import Fetching
import ImageState
import LayerPulls
import LinuxSystem
import OCISpec
import Prefetching

/// Makes the offers to holders for the images that this node uses.
@ImageActor
final class UsedImages {
    private struct Use {
        var offer: RetentionOffer
        var keys: [BlobKey] = []
        /// Whether it is mounted or in containerd.
        var isMounted: Bool
        /// Its trace may grow until then.
        var learnsUntil: ContinuousClock.Instant = .now + UsedImages.learningTime
    }

    private nonisolated static let learningTime: Duration = .seconds(720)
    /// Images in use count as used at the start of each such period, in seconds.
    private static let period: UInt64 = 3600

    /// Time in which holders find an index after this node's upload.
    private static let indexTime: Duration = .seconds(30)

    private let opener: ImageOpener
    private let listing: GateListing
    /// When each image appeared, or was last being offered to the indexer.
    private var indexingAt: [Digest: ContinuousClock.Instant] = [:]
    private var uses: [Digest: Use] = [:]
    private(set) var unshared: Set<Digest> = []

    nonisolated init(_ opener: ImageOpener) {
        self.opener = opener
        listing = GateListing(opener)
    }

    var offers: [Digest: RetentionOffer] { uses.mapValues(\.offer).filter { !$1.layers.isEmpty } }

    /// Whether the indexer, if there is one, may be about to provide the image's index.
    func expectsIndex(of image: Digest) -> Bool {
        indexingAt[image].map { .now < $0 + Self.indexTime } == true
    }

    func noteUse(of image: Digest) async {
        let names: [String] = await makeOffer(for: image)?.names ?? []
        uses[image]?.offer.add(names: names)
        uses[image]?.offer.lastUsed = UInt64(max(0, WallClock.seconds))
    }

    /// - Parameter retained: images of which the holders need no more chunks.
    func update(retained: Set<Digest>) async {
        let table: ImageTable = opener.table
        guard table.isComplete,
            let all = await toleratingAbsence("cannot list chunkgate's images", { try await listing.images() })
        else { return }
        let inUse: Set<Digest> = await opener.table.inUse(among: all, opener.dependencies)
        uses = uses.filter { table.states[$0.key] != nil && !table.retained.contains($0.key) }
        indexingAt = indexingAt.filter { uses[$0.key] != nil }
        unshared = unshared.filter { table.states[$0] != nil }
        for info in all where !table.retained.contains(info.manifest) && !unshared.contains(info.manifest) {
            let image: Digest = info.manifest
            if uses[image] == nil, let offer = await makeOffer(for: image) {
                uses[image] = Use(offer: offer, isMounted: info.mounted)
            }
            guard var use: Use = uses[image], let keys: [BlobKey] = table.states[image]?.keys, !keys.isEmpty else {
                continue
            }
            let now = UInt64(max(0, WallClock.seconds))
            if indexingAt[image] == nil || opener.kinds.puller.offers?.isOffering(image) == true {
                indexingAt[image] = .now
            }
            let isInUse: Bool = inUse.contains(image)
            // A pull counts, as it precedes a container. A removal from containerd does not.
            if info.mounted && !use.isMounted || use.offer.isInUse == !isInUse {
                use.offer.lastUsed = now
                use.learnsUntil = .now + Self.learningTime
            }
            (use.isMounted, use.offer.isInUse) = (info.mounted, isInUse)
            if isInUse { use.offer.lastUsed = max(use.offer.lastUsed, now - now % Self.period) }
            let isChanged: Bool = use.keys != keys
            if isChanged { use.offer.layers = table.retainableBlobs(of: image).map(\.layer) }
            use.keys = keys
            use.offer.isPublic = opener.dependencies.cluster?.images.isPublic(image)
            if !retained.contains(image) {
                use.offer.residentChunks = info.blobs.reduce(0) { $0 + UInt64($1.residentCount) }
            }
            uses[image] = use
            guard isChanged || .now < use.learnsUntil else { continue }
            let chunks: Int = await opener.replayer.learner.storedChunks(of: image)
            uses[image]?.offer.traceChunks = chunks
        }
    }

    /// Nil while the image is being opened, and if it is not shared.
    private func makeOffer(for image: Digest) async -> RetentionOffer? {
        guard let origin: Reference = opener.table.states[image]?.repository,
            let record: CatalogueImage = await opener.recorder.attempt({ try await $0.image(image) }) ?? nil
        else { return nil }
        guard opener.peers.policy.policy(of: origin.name) != .none else {
            unshared.insert(image)
            return nil
        }
        // A generated manifest can only be requested by what it was generated from.
        let generated: [Reference] = record.references.compactMap { try? Reference($0) }
            .filter { $0.name == origin.name && $0.digest != nil && (!$0.isInRegistry || $0.selection != .all) }
        let reference: Reference =
            generated.first { $0.tag.map { HubRevision.isGitID($0) } == true } ?? generated.first
            ?? origin.byDigest(image)
        var offer = RetentionOffer(
            manifest: image, reference: reference.canonical,
            lastUsed: UInt64(max(0, min(record.lastUsed, WallClock.seconds))), layers: [])
        offer.add(names: record.references)
        return offer
    }
}
