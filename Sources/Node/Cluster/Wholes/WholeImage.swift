import ChunkModel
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
    /// Failures of nodes since they last gave a piece. A silent or slow one counts twice.
    private var failures: [NodeName: Int] = [:]
    /// Number of failures after which a node is not asked for pieces any more.
    private static let maxFailures = 3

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

    /// The request for blob `number` from `asker` to `holder`.
    func request(_ number: Int, asker: NodeName, holder: NodeName) -> PartRequest {
        let name = WireID.name(of: blobs[number].digest, key: key, asker: asker, holder: holder)
        return PartRequest(part: name, at: number, blob: id, rank: .ahead)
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

    mutating func noteFailure(of peer: NodeName, isSlow: Bool) { failures[peer, default: 0] += isSlow ? 2 : 1 }

    mutating func noteSuccess(of peer: NodeName) { failures[peer] = nil }

    /// The peers that have failed too often to be asked for pieces.
    var avoided: Set<NodeName> { isInPieces ? Set(failures.filter { $0.value >= Self.maxFailures }.keys) : [] }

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
}

/// Gives access to the blobs of ordinary images. Thread-safe; must not block.
package protocol WholeSupplier: Sendable {
    /// Finds a blob of an image that peers know. `mayFetch`: the rendezvous names this node, so it should fetch the
    /// blob if it can. Waits up to `wait` for one that is coming.
    func whole(_ blob: Descriptor, of image: WireID, mayFetch: Bool, wait: Duration) async -> WholeAnswer
}

/// Gives access to pieces of layers that this node pulls whole. Thread-safe; must not block.
package protocol PieceSupplier: Sendable {
    /// Finds a piece of an image. The arguments are those of `WholeSupplier`.
    func piece(_ number: Int, of image: WireID, mayFetch: Bool, wait: Duration) async -> WholeAnswer
}
