import Catalogue
import ChunkCore
import FetchScheduling
import OCISpec

/// The images that have one blob, and their repositories.
///
/// Thousands of images may share a base layer, so no operation visits all of them. Images that are alike for the choice
/// of a source variant a group, for which its newest image stands.
struct BlobImages {
    struct Repository: Hashable {
        let origin: Origin
        /// Whether its registry has confirmed the image.
        let isProven: Bool
    }

    struct Image {
        var isMounted: Bool
        var repositories: [Repository]
        /// The description of the blob from the image's manifest.
        var given: BlobDescription
        /// False while the checkpoints of a layer are suspected of leading to wrong bytes.
        var usesCheckpoints = true
        var description: BlobDescription { usesCheckpoints ? given : given.withoutCheckpoints }
        var manifest: Digest { given.manifest }

        fileprivate var group: Group {
            Group(repositories: repositories, isMounted: isMounted, isStream: description.layout.isStream)
        }
    }

    fileprivate struct Group: Hashable {
        let repositories: [Repository]
        let isMounted: Bool
        let isStream: Bool

        /// Lower is better: mounted images go first, then those whose blob can be read in parts.
        var rank: Int { (isMounted ? 0 : 2) + (isStream ? 1 : 0) }
    }

    /// One way in which registries store the blob, such as one compression of a layer.
    private struct Variant {
        /// The serial numbers of its images, ascending.
        var images: [Int] = []
        /// The repositories that were named for it.
        var origins: Set<Origin> = []
        /// Repositories that have it for any image, the most recent first.
        var fallbacks: [Origin] = []
    }

    struct Pull: Equatable {
        let origin: Origin
        let blob: PulledBlob
    }

    /// The repositories from which containerd has pulled the blob, whether or not chunkd has their images.
    var pulls: [Pull] = []
    /// The images by serial number, which grows with each description.
    private var images: [Int: Image] = [:]
    private var serials: [Digest: Int] = [:]
    private var nextSerial = 0
    /// The serial numbers of each group's images, ascending.
    private var groups: [Group: [Int]] = [:]
    /// By the digest of the stored blob.
    private var variants: [Digest: Variant] = [:]
    /// The description from the newest image. All images cut the blob into the same chunks.
    private(set) var description: BlobDescription?

    /// The number of images that `sources` visits.
    var groupCount: Int { groups.count }
    var storedDigests: [Digest] { variants.keys.sorted() }

    func hasVariant(_ stored: Digest) -> Bool { variants[stored] != nil }

    /// The digest of the stored blob that is requested under this number; nil if the number is not in use for this blob.
    func storedDigest(at origin: Origin) -> Digest? {
        variants.first { $0.value.origins.contains(origin) }?.key
            ?? pulls.first { $0.origin == origin }?.blob.stored.digest
    }

    /// The newest image with the same stored blob, if its description contradicts a new image's.
    func image(contradicting new: BlobDescription) -> Image? {
        guard serials[new.manifest] == nil, let serial = variants[new.stored.digest]?.images.last else { return nil }
        return images[serial].flatMap { $0.given.agrees(with: new) ? nil : $0 }
    }

    // MARK: - Changes

    /// Adds an image as the newest. It replaces an earlier one with the same manifest.
    mutating func add(_ new: Image) {
        var image: Image = new
        let stored: Digest = image.given.stored.digest
        if let other: Image = variants[stored]?.images.last.flatMap({ images[$0] }) {
            image.given = image.given.sharingLayout(with: other.given)
        }
        nextSerial += 1
        // The variant comes first, so that it outlives the image that is replaced.
        variants[stored, default: Variant()].images.append(nextSerial)
        variants[stored]?.origins.formUnion(image.repositories.map(\.origin))
        remove(image.manifest)
        (images[nextSerial], serials[image.manifest]) = (image, nextSerial)
        groups[image.group, default: []].append(nextSerial)
        description = image.description
    }

    /// Adds a repository that has a stored blob for any image. It displaces the oldest. Returns whether it is new.
    mutating func addFallback(_ origin: Origin, for stored: Digest) -> Bool {
        guard let known: [Origin] = variants[stored]?.fallbacks else { return false }
        variants[stored]?.fallbacks = [origin] + known.filter { $0 != origin }.prefix(Catalogue.maxSourcesPerLayer - 1)
        variants[stored]?.origins.insert(origin)
        return !known.contains(origin)
    }

    /// Forgets the repositories that only removed images have named, and returns the others. It visits all images.
    mutating func pruneOrigins() -> Set<Origin> {
        var all = Set(pulls.map(\.origin))
        for (stored, variant) in variants {
            let named: [Origin] =
                variant.images.flatMap { images[$0]?.repositories ?? [] }.map(\.origin) + variant.fallbacks
            variants[stored]?.origins = Set(named)
            all.formUnion(named)
        }
        return all
    }

    mutating func remove(_ manifest: Digest) {
        guard let serial = serials.removeValue(forKey: manifest), let image = images.removeValue(forKey: serial)
        else { return }
        leave(image.group, serial)
        let stored = image.given.stored.digest
        variants[stored]?.images.removeSorted(serial)
        if variants[stored]?.images.isEmpty == true { variants[stored] = nil }
        updateDescription()
    }

    mutating func noteUnmounted(_ manifest: Digest) {
        change(manifest) { image in
            image.isMounted = false
            // A repository that no registry has confirmed counts only while the image is in use, unless there is no
            // other.
            let proven = image.repositories.filter(\.isProven)
            if !proven.isEmpty { image.repositories = proven }
        }
    }

    mutating func useCheckpoints(_ isUsed: Bool, in manifest: Digest) {
        change(manifest) { $0.usesCheckpoints = isUsed }
    }

    private mutating func change(_ manifest: Digest, _ body: (inout Image) -> Void) {
        guard let serial = serials[manifest], var image = images[serial] else { return }
        leave(image.group, serial)
        body(&image)
        images[serial] = image
        groups[image.group, default: []].insertSorted(serial)
        updateDescription()
    }

    private mutating func leave(_ group: Group, _ serial: Int) {
        groups[group]?.removeSorted(serial)
        if groups[group]?.isEmpty == true { groups[group] = nil }
    }

    private mutating func updateDescription() {
        description = variants.values.compactMap(\.images.last).max().flatMap { images[$0] }?.description
    }

    // MARK: - Sources

    /// All repositories that have the blob, each once, those of the newest image first.
    ///
    /// Each comes with the description from an image that names it. Images that its registry has confirmed go before
    /// others, so an image with a wrong manifest causes wrong requests only to its own repositories. Among equals,
    /// `Group.rank` decides, then the newest image. A fallback counts as named, unconfirmed, by all images of its variant.
    /// The repositories of `pulls` count as confirmed.
    var sources: [(origin: BlobOrigin, description: BlobDescription)] {
        var leaders: [(serial: Int, group: Group, image: Image)] = []
        for (group, members) in groups {
            if let serial = members.last, let image = images[serial] { leaders.append((serial, group, image)) }
        }
        leaders.sort { $0.serial > $1.serial }
        var bestOfVariant = Dictionary(leaders.indices.map { (leaders[$0].image.given.stored.digest, $0) }) {
            leaders[$1].group.rank < leaders[$0].group.rank ? $1 : $0
        }
        var order: [Origin] = []
        var found: [Origin: (leader: Int, isProven: Bool, isMounted: Bool)] = [:]
        func offer(_ origin: Origin, isProven: Bool, from leader: Int) {
            let group = leaders[leader].group
            guard let known = found[origin] else {
                order.append(origin)
                found[origin] = (leader, isProven, group.isMounted)
                return
            }
            let isBetter: Bool =
                isProven == known.isProven
                ? (group.rank, leader) < (leaders[known.leader].group.rank, known.leader) : isProven
            found[origin] = (
                isBetter ? leader : known.leader, isProven || known.isProven, group.isMounted || known.isMounted
            )
        }
        for (number, leader) in leaders.enumerated() {
            for entry in leader.group.repositories { offer(entry.origin, isProven: entry.isProven, from: number) }
            let stored = leader.image.given.stored.digest
            guard let best = bestOfVariant.removeValue(forKey: stored) else { continue }
            for origin in variants[stored]?.fallbacks ?? [] { offer(origin, isProven: false, from: best) }
        }
        let named: [(origin: BlobOrigin, description: BlobDescription)] = order.compactMap { origin in
            guard let (leader, isProven, isMounted) = found[origin] else { return nil }
            let isStream = leaders[leader].group.isStream
            return (
                BlobOrigin(origin, isMounted: isMounted, isProven: isProven, isStream: isStream),
                leaders[leader].image.description
            )
        }
        return pulls.reduce(named, adding)
    }

    /// A pull's repository is read as an image describes it, unless that is in another compression or contradicts the pull.
    private func adding(
        to sources: [(origin: BlobOrigin, description: BlobDescription)], _ pull: Pull
    ) -> [(origin: BlobOrigin, description: BlobDescription)] {
        let known: Int? = sources.firstIndex { $0.origin.origin == pull.origin }
        let candidates: [BlobDescription] = ([known].compactMap(\.self) + sources.indices).map {
            sources[$0].description
        }
        guard let found = candidates.first(where: pull.blob.matches) ?? description.flatMap(pull.blob.stream) else {
            return sources
        }
        let isMounted: Bool = known.map { sources[$0].origin.isMounted } ?? false
        let entry = (BlobOrigin(pull.origin, isMounted: isMounted, isStream: found.layout.isStream), found)
        var all: [(origin: BlobOrigin, description: BlobDescription)] = sources
        if let known { all[known] = entry } else { all.append(entry) }
        return all
    }
}

extension [Int] {
    fileprivate mutating func insertSorted(_ value: Int) { insert(value, at: firstSortedIndex { $0 >= value }) }

    /// The value must be in the array.
    fileprivate mutating func removeSorted(_ value: Int) { remove(at: firstSortedIndex { $0 >= value }) }
}
