import ChunkModel
import ChunkResolution
import Gossip
import Integrity
import LinuxSystem
import OCISpec
import PeerNetwork

/// An ordinary image as peers know it: its whole blobs, by their numbers in its manifest. A value.
///
/// The content index treats an image like a blob of chunks. So one record says which blobs a node has, and the
/// rendezvous names another node for each of them.
package struct WholeImage: Sendable {
    /// Its name on the wire.
    package let id: WireID
    /// The key for the names of its blobs; nil for a public image.
    package let key: ManifestKey?
    /// Config and layers in the manifest's order, each digest once.
    let blobs: [Descriptor]
    /// The digests of the blobs, in the form that `PartRequest.number` takes.
    let digests: [Digest?]
    /// Bit n % 8 of byte n / 8: blob n is here.
    private(set) var residency: [UInt8]
    /// The last announced record.
    var announced: ContentRecord?
    /// The time when it was pulled here; nil when it is remembered from an earlier process.
    var pulled: Duration?
    /// Whether its blobs are pieces of layers. A piece can only be checked when the whole layer is here.
    let isInPieces: Bool
    /// Whether it is a single layer, under its own key.
    package var isOfLayer: Bool = false

    /// Longest assumed duration of a pull.
    static let pullFor = Duration.seconds(600)

    package init(_ manifest: Digest, _ blobs: [Descriptor], key: ManifestKey?) {
        self.init(WireID.wholeImage(manifest, key: key), blobs, key, isInPieces: false)
    }

    /// An image whose layers are pulled piece by piece.
    package init(_ manifest: Digest, _ pieces: LayerPieces, key: ManifestKey?) {
        self.init(WireID.layers(manifest, key: key), pieces.descriptors, key, isInPieces: true)
    }

    private init(_ id: WireID, _ blobs: [Descriptor], _ key: ManifestKey?, isInPieces: Bool) {
        self.id = id
        self.key = key
        self.blobs = blobs
        self.isInPieces = isInPieces
        digests = blobs.map(\.digest)
        residency = [UInt8](repeating: 0, count: (blobs.count + 7) / 8)
    }

    package func part(_ number: Int) -> PeerPart {
        PeerPart(
            kind: isInPieces ? .piece : .blob, id: id, number: number, count: blobs.count, key: key,
            digest: blobs[number].digest,
            size: blobs[number].size)
    }

    /// Notes that a blob has come or gone.
    package mutating func note(_ digest: Digest, isHere: Bool) {
        guard let number = digests.firstIndex(of: digest) else { return }
        note(number, isHere: isHere)
    }

    mutating func note(_ number: Int, isHere: Bool) {
        let bit = UInt8(1) << UInt8(number % 8)
        if isHere { residency[number / 8] |= bit } else { residency[number / 8] &= ~bit }
    }

    package mutating func noteComplete() { for number in blobs.indices { note(number, isHere: true) } }

    /// Whether its blobs are being fetched.
    func isFetching(_ now: Duration) -> Bool {
        pulled.map { now - $0 < Self.pullFor && record.state != .complete } ?? false
    }

    /// The record for other nodes.
    var record: ContentRecord {
        residency.allSatisfy { $0 == 0 }
            ? ContentRecord(.registered) : ContentRecord(residency: residency, chunkCount: blobs.count)
    }
}

/// The answer to a peer's request for a blob.
package enum WholeAnswer: Sendable {
    /// The blob is here, from `offset` on in the file. `ended` is called when it was sent, or was not.
    case here(File, from: UInt64 = 0, ended: @Sendable (_ isSent: Bool) -> Void)
    /// This node is fetching it.
    case coming
    case absent

    func response(size: UInt64) -> ChunkAnswer {
        switch self {
        case .here(let file, let offset, let ended):
            .found([ChunkBytes(file: file, range: offset..<offset + size)], residency: nil, ended: ended)
        case .coming: .busy(retryAfter: .zero, holders: [])
        case .absent: .absent(nil)
        }
    }
}

/// Gives access to the blobs of ordinary images. Thread-safe; must not block.
package protocol WholeSupplier: Sendable {
    /// Finds a blob of an image that peers know. `mayFetch`: the rendezvous names this node, so it should fetch the
    /// blob if it can. Waits up to `wait` for one that is coming.
    func whole(_ blob: Descriptor, of image: WireID, mayFetch: Bool, wait: Duration) async -> WholeAnswer
    /// Verifies a blob that a peer found wrong, and removes it if it is.
    func verify(_ blob: Descriptor) async
}

/// Gives access to pieces of layers that this node pulls whole. Thread-safe; must not block.
package protocol PieceSupplier: Sendable {
    /// Finds a piece of an image. The arguments are those of `WholeSupplier`.
    func piece(_ number: Int, of image: WireID, mayFetch: Bool, wait: Duration) async -> WholeAnswer
    /// Stops serving a piece that a peer found wrong.
    func withdraw(_ number: Int, of image: WireID)
}
