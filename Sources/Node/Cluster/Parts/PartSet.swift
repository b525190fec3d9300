import ChunkCore
import FetchScheduling
import Integrity
import OCISpec
import PeerNetwork

/// The numbered blobs or pieces that peers find under one wire ID. A value.
///
/// The content index treats a set like a blob of chunks. So one record says which parts a node has, and the
/// rendezvous names another node for each of them.
package struct PartSet: Sendable {
    enum Kind { case imageBlobs, layerPieces, filePieces }

    private enum Contents {
        case listed([Descriptor], digests: [Digest?])
        /// One blob can have too many pieces to list.
        case pieces(layer: Digest, size: UInt64)
    }

    /// Number of fetch trees per file. Only their roots contact the origin, which bounds the requests that count
    /// toward the Hub's rate limit, whatever the cluster's size.
    private static let treesPerFile: Int = 16
    /// Time for one piece of a file from all peers. It includes the wait for a connection behind the other pieces.
    private static let filePieceTime: Duration = .seconds(60)

    package let id: WireID
    /// The key for the names of its parts; nil if they are public.
    package let key: ManifestKey?
    let kind: Kind
    private let contents: Contents
    /// The fetch tree of all parts; nil if each has its own.
    private var tree: UInt64?

    /// The config and layers of an image in the manifest's order, each digest once. Only releases up to 0.4.0 request these.
    package init(_ manifest: Digest, _ blobs: [Descriptor], key: ManifestKey?) {
        id = .partSet(manifest, key: key)
        self.key = key
        kind = .imageBlobs
        contents = .listed(blobs, digests: blobs.map(\.digest))
    }

    /// The pieces of all layers of an image. Only releases up to 0.4.0 request these.
    package init(_ manifest: Digest, _ pieces: LayerPieces, key: ManifestKey?) {
        let descriptors: [Descriptor] = pieces.all.map { layer, number in
            Descriptor(
                mediaType: "", digest: WireID.piece(UInt32(number), of: layer.digest),
                size: UInt64(LayerPieces.range(of: number, in: layer.size).count))
        }
        id = .layers(manifest, key: key)
        self.key = key
        kind = .layerPieces
        contents = .listed(descriptors, digests: descriptors.map(\.digest))
    }

    /// The pieces of a compressed blob under its key.
    package init(_ blob: Descriptor, key: LayerKey, hasOneTree: Bool = false) {
        tree = hasOneTree ? 0 : nil
        id = .layers(key.name, key: key.key)
        self.key = key.key
        kind = .layerPieces
        contents = .pieces(layer: blob.digest, size: blob.size)
    }

    init(file layer: Digest, size: UInt64, key: ManifestKey?) {
        id = .layers(layer, key: key)
        self.key = key
        kind = .filePieces
        contents = .pieces(layer: layer, size: size)
    }

    package var count: Int {
        switch contents {
        case .listed(let parts, _): parts.count
        case .pieces(_, let size): LayerPieces.count(in: size)
        }
    }

    package func part(_ number: Int) -> PeerPart {
        switch contents {
        case .listed(let parts, _):
            PeerPart(
                kind: .piece, id: id, number: number, count: count, key: key,
                digest: parts[number].digest, size: parts[number].size)
        case .pieces(let layer, let size):
            PeerPart(
                kind: .piece, id: id, number: number, count: count, key: key,
                digest: WireID.piece(UInt32(number), of: layer),
                size: UInt64(LayerPieces.range(of: number, in: size).count),
                tree: kind == .filePieces ? UInt64(number % Self.treesPerFile) : tree,
                timeLimit: kind == .filePieces ? Self.filePieceTime : nil)
        }
    }

    /// The part that a request names; nil if the name is not valid between these two nodes.
    func number(in asked: PartRequest, asker: NodeName, supplier: NodeName) -> Int? {
        if case .listed(_, let digests) = contents {
            return asked.number(among: digests, key: key, asker: asker, supplier: supplier)
        }
        guard let piece = asked.at, (0..<count).contains(piece) else { return nil }
        return part(piece).request(asker: asker, supplier: supplier).part == asked.part ? piece : nil
    }
}
