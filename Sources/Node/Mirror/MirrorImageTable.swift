import ChunkCore
import Integrity
import OCISpec

/// The OCI images that the mirror knows, and the repositories from which each client has proved that it may pull.
/// A value type: time is an argument.
struct MirrorImageTable {
    /// An image whose manifest passed through the mirror.
    struct Image {
        let manifest: Digest
        /// The repository it was pulled from.
        let repository: Reference
        /// Config and layers, each digest once.
        let blobs: [Descriptor]
        /// Its name among peers; nil when it is not shared.
        let id: WireID?
        /// Nil for a public image.
        let key: ManifestKey?
        /// As the manifest lists them.
        let layers: [Descriptor]
        /// The access that got its manifest, and the time until which that counts. Nil when the manifest came before a
        /// restart.
        fileprivate let access: (MirrorAccess, until: Duration)?
        fileprivate var lastUsed: Duration
    }

    private struct Location: Hashable {
        let blob: Digest
        let repository: String
    }

    private struct Grant: Hashable {
        let access: Digest
        let repository: String
    }

    /// Limit of images. Each shared one takes one of the 1,024 records that a node may have.
    static let maxImages = 256
    /// Limit of grants. A node pulls from fewer repositories in ten minutes.
    static let maxGrants = 1024
    /// Limit of places of blobs: 256 images of 64 blobs.
    static let maxLocations = 16_384
    /// How long a proved right counts. Tokens of registries themselves are valid for five minutes or more.
    static let trusted = Duration.seconds(600)

    private var images: [Digest: Image] = [:]
    private var grants: [Grant: Duration] = [:]
    private var locations: Set<Location> = []
    /// The repositories that were refused to an anonymous caller, and the time until which that counts.
    private var restricted: [String: Duration] = [:]

    var all: [Image] { images.values.sorted { $0.manifest < $1.manifest } }

    func has(_ manifest: Digest) -> Bool { images[manifest] != nil }

    /// Takes in an image. `access` has just got its manifest; it is nil when an earlier process got it. Returns the
    /// images that were forgotten to make room, or because they had another name among peers.
    mutating func note(
        _ manifest: Digest, _ blobs: [Descriptor], of repository: Reference, id: WireID?, by access: MirrorAccess?,
        key: ManifestKey? = nil, layers: [Descriptor] = [], now: Duration
    ) -> [Image] {
        var forgotten: [Image] = []
        // With another key, the image is a different one to peers.
        if let old = images[manifest], old.id != id { forgotten.append(old) }
        images[manifest] = Image(
            manifest: manifest, repository: repository, blobs: blobs, id: id, key: key, layers: layers,
            access: access.map { ($0, now + Self.trusted) },
            lastUsed: now)
        while images.count > Self.maxImages,
            let oldest = images.values.min(by: { ($0.lastUsed, $0.manifest) < ($1.lastUsed, $1.manifest) })
        {
            images[oldest.manifest] = nil
            forgotten.append(oldest)
        }
        return forgotten
    }

    /// Notes that the registry has given something of the repository to these credentials.
    mutating func grant(_ access: MirrorAccess, _ repository: Reference, now: Duration) {
        if grants.count >= Self.maxGrants {
            grants = grants.filter { now < $0.value }
            // Forgotten entries are requested again when they are needed.
            if grants.count >= Self.maxGrants { grants = [:] }
        }
        grants[Grant(access: access.id, repository: repository.name)] = now + Self.trusted
        if access.isAnonymous { restricted[repository.name] = nil }
    }

    func isGranted(_ access: MirrorAccess, _ repository: Reference, now: Duration) -> Bool {
        grants[Grant(access: access.id, repository: repository.name)].map { now < $0 } ?? false
    }

    /// Notes that the registry now refuses the repository to these credentials.
    mutating func revoke(_ access: MirrorAccess, _ repository: Reference) {
        grants[Grant(access: access.id, repository: repository.name)] = nil
    }

    /// Notes that the registry has refused the repository to a caller without credentials.
    mutating func restrict(_ repository: Reference, now: Duration) {
        if restricted.count >= Self.maxGrants { restricted = [:] }
        restricted[repository.name] = now + Self.trusted
    }

    func isRestricted(_ repository: Reference, now: Duration) -> Bool {
        restricted[repository.name].map { now < $0 } ?? false
    }

    /// Notes that the repository has the blob: the blob came from there, or the registry has confirmed it.
    mutating func note(_ blob: Digest, in repository: Reference) {
        // Forgotten entries are requested again when they are needed.
        if locations.count >= Self.maxLocations { locations = [] }
        locations.insert(Location(blob: blob, repository: repository.name))
    }

    func has(_ blob: Digest, in repository: Reference) -> Bool {
        locations.contains(Location(blob: blob, repository: repository.name))
    }

    /// An image of the repository that has the blob. Images that peers know come first, then the most recently used.
    mutating func image(of repository: Reference, with blob: Digest, now: Duration) -> Image? {
        let found = images.values.filter { image in
            image.repository.name == repository.name && image.blobs.contains { $0.digest == blob }
        }.max { ($0.id == nil ? 0 : 1, $0.lastUsed, $0.manifest) < ($1.id == nil ? 0 : 1, $1.lastUsed, $1.manifest) }
        if let found { images[found.manifest]?.lastUsed = now }
        return found
    }

    /// The image that peers know by this name.
    func image(named id: WireID) -> Image? { images.values.first { $0.id == id } }
}

extension MirrorImageTable.Image {
    /// The access with which its blobs may be fetched from the registry for a peer. Nil when there is none.
    func access(now: Duration) -> MirrorAccess? { access.flatMap { now < $0.until ? $0.0 : nil } }
}
