import Catalogue
import ChunkCore
import Cluster
import Foundation
import ImageState
import Integrity
import OCISpec
import RetentionPlan

/// An image that a node asks a holder to keep: docs/internals/formats/cluster.md, "Offers".
struct RetentionOffer: Codable, Equatable, Sendable {
    struct Layer: Codable, Equatable, Sendable {
        let id: Digest
        let bytes: UInt64
        let chunks: UInt32

        init(_ key: BlobKey, _ info: GateProtocol.BlobInfo) {
            id = Self.id(of: key)
            bytes = info.rawSize
            chunks = info.chunkCount
        }

        static func id(of key: BlobKey) -> Digest {
            SHA256.hash(Array("chunkd retained layer 1\0".utf8) + key.blob.rawBytes + key.index.rawBytes)
        }

        var segments: RetentionSegments { RetentionSegments(chunkCount: Int(chunks), rawSize: bytes) }
    }

    private static let nameLimit: (count: Int, bytes: Int) = (3, 255)

    var manifest: Digest
    /// Pinned by a digest.
    var reference: String
    /// Unix seconds.
    var lastUsed: UInt64
    /// Whether a container or a mount uses it. Nil if the sender only retains it.
    var isInUse: Bool?
    /// From a holder: when it was first used, and a hash of the only member that has offered it, or 0.
    var firstUsed: UInt64?
    var member: UInt64?
    var layers: [Layer]
    var traceChunks: Int = 0
    /// It changes while the sender downloads the image.
    var residentChunks: UInt64 = 0
    /// The references by which nodes have used it. They are unverified, so they serve only diagnostics.
    var names: [String]?
    /// Whether the sender shares it with every member. A holder checks that with the registry.
    var isPublic: Bool?
    /// Only in a holder's own records: the image of which `manifest` is a subset, and which `reference` names.
    var subsetOf: Digest?
    /// The same: whether the holder keeps it on a member's description.
    var isEntrusted: Bool?

    /// The offer as other nodes know it.
    var passedOn: RetentionOffer {
        var offer: RetentionOffer = self
        (offer.manifest, offer.subsetOf, offer.isEntrusted) = (subsetOf ?? manifest, nil, nil)
        return offer
    }

    var ids: [WireID] { layers.map { WireID($0.id) } }

    /// Nil if the offer is invalid.
    var repository: String? {
        guard reference.utf8.count <= 8192, let parsed = try? Reference(reference), parsed.digest != nil,
            (1...Inventory.maxLayers).contains(layers.count),
            layers.allSatisfy({ (1...RetainedLayer.maxBytes).contains($0.bytes) })
        else { return nil }
        return parsed.name
    }

    /// Adds those of its own repository. The order of calls does not matter, so holders come to agree.
    mutating func add(names new: [String]) {
        guard !new.isEmpty, let repository: String = (try? Reference(reference))?.name else { return }
        let parsed: [Reference] = new.compactMap { try? Reference($0) }.filter { $0.name == repository }
        let valid: [String] = parsed.map(\.canonical).filter {
            $0 != reference && $0.utf8.count <= Self.nameLimit.bytes
        }
        names = Array(Set(valid).union(names ?? []).sorted().prefix(Self.nameLimit.count))
    }
}

struct RetentionRequest: Codable, Sendable {
    struct Page: Codable, Sendable {
        let manifest: Digest
        let offset: Int
    }

    static let maxImages: Int = 64

    /// A holder's request for a part of an `EntrustedImage`. The other fields are then ignored.
    var entrust: Page?
    /// The offers that have changed, or are due for renewal.
    var offers: [RetentionOffer] = []
    /// Earlier offers whose state is wanted.
    var images: [Digest] = []
    /// The part of the inventory that is wanted; nil for all.
    var layers: [Digest]?
    /// Offers in the state `no_index` whose index the sender expects at any moment.
    var indexing: [Digest]?
}

struct RetentionReply: Codable, Sendable {
    /// By manifest digest, in hex: `held`, or a `RetentionProgress.Reason`.
    var states: [String: String] = [:]
    /// Nil until the holder has read its disk.
    var inventory: Data?
    /// The requested part of an `EntrustedImage`.
    var entrusted: Data?

    /// The state of an image of which the holder has all of its share that is available.
    static let held: String = "held"
}

/// How much of an image the holders have.
package struct RetentionProgress: Equatable, Sendable {
    package enum Reason: String, CaseIterable, Codable, Sendable {
        case noHolders = "no_holders"
        case unshared, unauthorized
        case noIndex = "no_index"
        case noSpace = "no_space"
        /// A registry or a holder has failed.
        case unavailable
        case copying
        /// The rest of the image is on no node.
        case incomplete
    }

    package var doneBytes: UInt64 = 0
    package var totalBytes: UInt64 = 0
    /// Of the rarest segment.
    package var copies: Int = 0
    package var wantedCopies: Int = 0
    /// Nil when it is retained, and no more copies are to come.
    package var reason: Reason?
}

package struct RetentionSummary: Sendable {
    /// 0 unless this node is a holder.
    package let budgetBytes: UInt64
    package let usedBytes: UInt64
    /// The images on this node, by manifest.
    package let images: [Digest: RetentionProgress]
}

extension ImageTable {
    /// The blobs of an image that have data. Empty until the image has been restored.
    func retainableBlobs(of image: Digest) -> [(key: BlobKey, layer: RetentionOffer.Layer)] {
        guard let state = states[image], !status(of: image).isRefused else { return [] }
        return zip(state.keys, state.info.blobs).filter { $1.chunkCount > 0 }.map { ($0, RetentionOffer.Layer($0, $1)) }
    }
}
