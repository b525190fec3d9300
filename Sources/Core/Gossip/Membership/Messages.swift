import ChunkCore

/// Everything that one node sends to another at once. The sender's name is not included, since the connection's
/// certificate proves it.
package struct GossipFrame: Equatable, Sendable {
    package var messages: [GossipMessage]
    /// News about any member.
    package var items: [GossipItem]

    package init(messages: [GossipMessage] = [], items: [GossipItem] = []) {
        self.messages = messages
        self.items = items
    }

    /// An upper bound of the frame's encoded size.
    package var byteBound: Int {
        messages.reduce(0) { $0 + $1.byteBound } + items.reduce(0) { $0 + $1.byteBound }
    }
}

/// The part of a frame that is meant for its receiver alone.
package enum GossipMessage: Equatable, Sendable {
    /// Asks whether the receiver is alive (SWIM section 3.1).
    case ping(sequence: UInt32)
    /// Asks the receiver to probe `target`, which does not answer the sender.
    case pingRequest(sequence: UInt32, target: NodeName)
    /// Answers a ping, or reports that the target answered.
    case ack(sequence: UInt32)
    /// Reports that the target does not answer (Lifeguard, section III.B).
    case nack(sequence: UInt32)
    /// Anti-entropy, step 1: the digest of everything that the sender knows. No answer means that the receiver knows
    /// the same.
    case syncDigest(root: UInt64)
    /// Step 2, when the digests differ: the digests of the sender's buckets.
    case syncBuckets([UInt64])
    /// Step 3: the sender's members in some of the buckets that differ.
    case syncSummary(buckets: [UInt8], entries: [SummaryEntry])
    /// Steps 4 and 5: the frame's items are the ones that the receiver lacks. `wants` names the members whose records
    /// the sender lacks, by the hash of their names. `isPartial`: there is more to send.
    case syncReply(wants: [UInt64], isPartial: Bool)
}

extension GossipMessage {
    /// An upper bound of the message's encoded size; a test of `PeerWire` checks it.
    package var byteBound: Int {
        switch self {
        case .ping, .ack, .nack, .syncDigest: 16
        case .pingRequest(_, let target): target.text.utf8.count + 16
        case .syncBuckets(let digests): digests.count * 8 + 16
        case .syncSummary(let buckets, let entries): buckets.count + entries.count * 19 + 32
        case .syncReply(let wants, _): wants.count * 8 + 16
        }
    }
}

/// One member in an anti-entropy summary.
package struct SummaryEntry: Equatable, Sendable {
    package let nameHash: UInt64
    package let incarnation: UInt64
    /// Whether the sender considers the member dead or departed.
    package let isGone: Bool

    package init(nameHash: UInt64, incarnation: UInt64, isGone: Bool) {
        self.nameHash = nameHash
        self.incarnation = incarnation
        self.isGone = isGone
    }
}

/// A piece of news.
package enum GossipItem: Equatable, Sendable {
    /// A record signed by its owner. The owner lives, or (`hasLeft`) has said goodbye.
    case record(NodeRecord)
    /// Announces a record of this incarnation, by the hash of the member's name. The record itself is sent on request.
    case announcement(nameHash: UInt64, incarnation: UInt64)
    /// `accuser` got no answer from this incarnation of the member. This is not signed, so it is only advice.
    case suspect(NodeName, incarnation: UInt64, accuser: NodeName)
    /// The accusation was not refuted in time. This is not signed, so it is only advice.
    case dead(NodeName, incarnation: UInt64, accuser: NodeName)
    /// A node's record of a blob. Only announcements to trackers have it.
    case content(ContentItem)

    /// An upper bound of the item's encoded size; a test of `PeerWire` checks it.
    package var byteBound: Int {
        switch self {
        case .record(let record):
            // The proof contains all fields. Without a proof, the fields themselves are written (eight tags with
            // lengths or varints).
            record.proof.isEmpty
                ? record.name.text.utf8.count + record.address.utf8.count + record.zone.utf8.count
                    + record.version.utf8.count + record.commit.utf8.count + 64
                : record.proof.count + 8
        case .announcement: 24
        case .suspect(let name, _, let accuser), .dead(let name, _, let accuser):
            name.text.utf8.count + accuser.text.utf8.count + 24
        case .content(let item): item.node.text.utf8.count + WireID.byteCount + item.payload.count + 34
        }
    }
}

/// The receiver of a frame. If the name is known, the shell must find exactly that name in the peer's certificate.
package struct Destination: Hashable, Sendable {
    /// Nil for a seed, whose name is not known yet.
    package let name: NodeName?
    /// `ip:port`; nil when only the name is known, so that the frame can only be the answer to a request of that peer.
    package let address: String?
}
