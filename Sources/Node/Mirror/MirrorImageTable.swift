import ChunkCore
import Cluster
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
        /// For a private image, its keys take a sample too.
        let secret: LayerKey.ManifestSecret
        /// Nil when it is not shared.
        let sharing: SharingPolicy.Sharing?
        /// As the manifest lists them.
        let layers: [Descriptor]
        /// Whether only a peer says that it is public. It then opens no blob that was fetched for another image.
        var isReported = false
        fileprivate var lastUsed: Duration = .zero

        init(_ manifest: Manifest, bytes: [UInt8], of repository: Reference, sharing: SharingPolicy.Sharing?) {
            self.manifest = SHA256.hash(bytes)
            self.repository = repository
            self.sharing = sharing
            secret = LayerKey.ManifestSecret(host: repository.registry, manifest: bytes)
            layers = manifest.layers
            var seen: Set<Digest> = []
            blobs = ([manifest.config] + manifest.layers).filter { $0.size > 0 && seen.insert($0.digest).inserted }
        }
    }

    private struct Location: Hashable {
        let blob: Digest
        let repository: String
    }

    private struct Grant: Hashable {
        let access: Digest
        let repository: String
    }

    static let maxImages = 256
    /// Limit of grants. A node pulls from fewer repositories in ten minutes.
    static let maxGrants = 1024
    /// Limit of places of blobs: 256 images of 64 blobs.
    static let maxLocations = 16_384
    /// How long a proved right counts. Tokens of registries themselves are valid for five minutes or more.
    static let trusted = Duration.seconds(600)

    private var images: [Digest: Image] = [:]
    private var grants: [Grant: Duration] = [:]
    /// The same for blobs, since some logins may read only manifests.
    private var blobGrants: [Grant: Duration] = [:]
    private var locations: Set<Location> = []
    /// The blobs that were downloaded for reported images, and so without any credentials.
    private var reportedBlobs: Set<Digest> = []
    /// The repositories that were refused to an anonymous caller, and the time until which that counts.
    private var restricted: [String: Duration] = [:]

    var all: [Image] { images.values.sorted { $0.manifest < $1.manifest } }

    subscript(manifest: Digest) -> Image? { images[manifest] }

    /// Takes in an image. Returns those that were forgotten to make room, or because they had other names among peers.
    mutating func note(_ image: Image, now: Duration) -> [Image] {
        var forgotten: [Image] = []
        if let old = images[image.manifest],
            old.sharing != image.sharing || old.repository.registry != image.repository.registry
        {
            forgotten.append(old)
        }
        images[image.manifest] = image
        images[image.manifest]?.lastUsed = now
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
        blobGrants[Grant(access: access.id, repository: repository.name)] = nil
    }

    mutating func grantBlobs(_ access: MirrorAccess, _ repository: Reference, now: Duration) {
        if blobGrants.count >= Self.maxGrants { blobGrants = [:] }
        blobGrants[Grant(access: access.id, repository: repository.name)] = now + Self.trusted
    }

    func areBlobsGranted(_ access: MirrorAccess, _ repository: Reference, now: Duration) -> Bool {
        blobGrants[Grant(access: access.id, repository: repository.name)].map { now < $0 } ?? false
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

    mutating func noteDownloadForReportedImage(_ blob: Digest) {
        // Forgotten blobs are downloaded again.
        if reportedBlobs.count >= Self.maxLocations { reportedBlobs = [] }
        reportedBlobs.insert(blob)
    }

    /// Whether a reported image may have the cached copy of a blob.
    func opensToReportedImages(_ blob: Digest) -> Bool { reportedBlobs.contains(blob) }

    /// An image of the repository that has the blob. Images that peers know come first, then the most recently used.
    mutating func image(of repository: Reference, with blob: Digest, isReported: Bool = false, now: Duration) -> Image?
    {
        let found = images.values.filter { image in
            image.isReported == isReported && image.repository.name == repository.name
                && image.blobs.contains { $0.digest == blob }
        }.max {
            ($0.sharing == nil ? 0 : 1, $0.lastUsed, $0.manifest) < (
                $1.sharing == nil ? 0 : 1, $1.lastUsed, $1.manifest
            )
        }
        if let found { images[found.manifest]?.lastUsed = now }
        return found
    }
}
