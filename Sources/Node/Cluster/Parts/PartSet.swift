import ChunkCore
import FetchScheduling
import Integrity
import OCISpec
import PeerNetwork

/// The numbered parts, pieces or documents that peers find under one wire ID. A value.
///
/// The content index treats a set like a blob of chunks. So one record says which parts a node has, and the
/// rendezvous names another node for each of them.
package struct PartSet: Sendable {
    enum Kind {
        case layerPieces, filePieces, nativeParts, documents

        /// Whether each part is a whole file, and the set's owner announces it instead of `PartTable`.
        var isMetadata: Bool { self == .nativeParts || self == .documents }
    }

    private enum Contents {
        /// A nil digest is an unused number.
        case listed([Digest?])
        /// One blob can have too many pieces to list.
        case pieces(layer: Digest, size: UInt64)
        /// Any number may be requested.
        case documents(of: Digest)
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

    /// The parts of a native image. They are requested under the ID of its first blob, which other images may have too.
    init(nativeParts digests: [Digest?], firstBlob: WireID, key: ManifestKey?) {
        id = firstBlob
        self.key = key
        kind = .nativeParts
        contents = .listed(digests)
    }

    /// - Parameter name: the manifest's digest, or the name of a layer's key.
    init(documentsOf name: Digest, key: ManifestKey) {
        id = .metadata(name, key: key)
        self.key = key
        kind = .documents
        contents = .documents(of: name)
    }

    /// The number of chunks that stand for the set in the content index.
    package var count: Int {
        switch contents {
        case .listed: 1
        case .pieces(_, let size): LayerPieces.count(in: size)
        case .documents: SharedMetadata.chunkCount
        }
    }

    /// Whether it is one blob of the size of an image's config.
    var isSmall: Bool {
        if kind == .layerPieces, case .pieces(_, let size) = contents { size <= 64 << 10 } else { false }
    }

    /// - Parameter limit: the size of metadata, or its limit. The set knows the size of any other part.
    package func part(_ number: Int, limit: UInt64 = 0) -> PeerPart {
        guard let digest = digest(of: number) else { preconditionFailure("part \(number) has no digest") }
        return PeerPart(
            kind: kind == .nativeParts ? .part : kind == .documents ? .document : .piece, id: id, number: number,
            count: count, key: key, digest: digest, size: size(of: number) ?? limit,
            tree: kind == .filePieces ? UInt64(number % Self.treesPerFile) : tree,
            timeLimit: kind == .filePieces ? Self.filePieceTime : nil)
    }

    /// The part that a request names; nil if the name is not valid between these two nodes. This is the access check of
    /// every request and complaint.
    func number(in asked: PartRequest, asker: NodeName, supplier: NodeName) -> Int? {
        if key == nil, case .listed(let digests) = contents {
            // A public name is the digest, and says by itself which part it is.
            return digests.firstIndex { $0.map { WireID($0) } == asked.part }
        }
        guard let number = asked.at, numbers.contains(number), let digest = digest(of: number) else { return nil }
        return WireID.name(of: digest, key: key, asker: asker, supplier: supplier) == asked.part ? number : nil
    }

    private var numbers: Range<Int> {
        switch contents {
        case .listed(let digests): digests.indices
        case .pieces: 0..<count
        case .documents: 0..<Int.max
        }
    }

    private func digest(of number: Int) -> Digest? {
        switch contents {
        case .listed(let digests): digests[number]
        case .pieces(let layer, _): WireID.piece(UInt32(number), of: layer)
        case .documents(let name): WireID.document(UInt32(clamping: number), of: name)
        }
    }

    private func size(of number: Int) -> UInt64? {
        switch contents {
        case .pieces(_, let size): UInt64(LayerPieces.range(of: number, in: size).count)
        case .listed, .documents: nil
        }
    }
}
