import ChunkCore

import FoundationEssentials
import Gossip
import SwiftProtobuf

/// A message between a node and a tracker about content: the body of `POST /v1/mount` and of its answer
/// (docs/internals/formats/cluster.md, "Announcements and lookups"). Value type.
package struct MountMessage: Equatable, Sendable {
    /// Questions to a tracker.
    package struct Seek: Equatable, Sendable {
        package var blobs: [WireID]
        /// Maximum number of nodes that the tracker names per blob. Zero asks only for the receiver's own records.
        package var limit: Int
        /// Whether the sender is a tracker of these blobs too. It then wants only records that came from the nodes
        /// themselves.
        package var isTracker: Bool

        package init(blobs: [WireID], limit: Int, isTracker: Bool = false) {
            self.blobs = blobs
            self.limit = limit
            self.isTracker = isTracker
        }
    }

    /// A tracker's answer about one blob.
    package struct Named: Equatable, Sendable {
        package var blob: WireID
        /// Number of interested nodes, including those that are not named.
        package var count: Int
        /// The hashes of the names of the named nodes.
        package var nodes: [UInt64]
        /// The records of the named nodes, one after the other.
        package var records: [UInt8]

        package init(blob: WireID, count: Int, nodes: [UInt64], records: [UInt8]) {
            self.blob = blob
            self.count = count
            self.nodes = nodes
            self.records = records
        }
    }

    /// Maximum size of a message in bytes.
    package static let maxBytes = GossipCodec.maxFrameBytes
    /// Maximum number of blobs that one message asks about or answers for.
    package static let maxBlobs = 512
    /// Maximum number of nodes that are named per blob: at 9 bytes each they fit into 56 KiB.
    package static let maxNodes = 6_144

    /// The sender's record of itself, and its records of some blobs.
    package var items: [GossipItem]
    package var seek: Seek?
    package var named: [Named]

    package init(items: [GossipItem] = [], seek: Seek? = nil, named: [Named] = []) {
        self.items = items
        self.seek = seek
        self.named = named
    }

    /// Encodes the message. Throws `tooLong` when it exceeds `maxBytes`.
    package func encoded() throws(PeerWireError) -> [UInt8] {
        var wire = WireFrame()
        wire.items = items.map(GossipCodec.wire)
        if let seek {
            wire.seek = WireSeek.with {
                $0.blobs = seek.blobs.map { Data($0.rawBytes) }
                $0.limit = UInt32(clamping: seek.limit)
                $0.tracker = seek.isTracker
            }
        }
        wire.named = named.map { named in
            WireNamed.with {
                $0.blob = Data(named.blob.rawBytes)
                $0.count = UInt32(clamping: named.count)
                $0.nameHashes = named.nodes
                $0.records = Data(named.records)
            }
        }
        let bytes: [UInt8]
        do { bytes = try wire.serializedBytes() } catch {
            throw PeerWireError(.malformed, "mount message cannot be written", cause: error)
        }
        guard bytes.count <= Self.maxBytes else {
            throw PeerWireError(.tooLong, "mount message of \(bytes.count) bytes, limit \(Self.maxBytes)")
        }
        return bytes
    }

    /// Reads a message. Never traps, whatever the bytes. Parts that exceed their limits or are not understood are
    /// skipped.
    package init(bytes: [UInt8]) throws(PeerWireError) {
        guard bytes.count <= Self.maxBytes else {
            throw PeerWireError(.tooLong, "mount message of \(bytes.count) bytes, limit \(Self.maxBytes)")
        }
        let wire = try GossipCodec.read(bytes)
        guard wire.items.count <= MembershipLimits.maxItemsPerFrame, wire.seek.blobs.count <= Self.maxBlobs,
            wire.named.count <= Self.maxBlobs
        else {
            throw PeerWireError(
                .tooMany,
                "mount message has \(wire.items.count) items, \(wire.seek.blobs.count) questions and \(wire.named.count) answers"
            )
        }
        items = wire.items.compactMap(GossipCodec.value)
        if wire.hasSeek {
            seek = Seek(
                blobs: wire.seek.blobs.compactMap { WireID(rawBytes: $0) }, limit: Int(wire.seek.limit),
                isTracker: wire.seek.tracker)
        }
        named = wire.named.compactMap { named in
            guard let blob = WireID(rawBytes: named.blob), named.nameHashes.count <= Self.maxNodes else { return nil }
            return Named(
                blob: blob, count: Int(named.count), nodes: named.nameHashes, records: Array(named.records))
        }
    }
}
