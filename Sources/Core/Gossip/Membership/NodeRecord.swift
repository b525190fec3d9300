import ChunkCore

/// A node's description of itself, signed by the node. It is shared by reference, because a view of 10,000 members
/// mostly consists of these records.
///
/// Records of one name are ordered by incarnation alone. A process starts with an incarnation higher than any before,
/// which is also its boot id. This is the wall clock in milliseconds. If the clock went back, the process learns of the
/// old record when it joins, and goes above it. It raises its incarnation to refute an accusation or to change its
/// record.
///
/// Immutable class, safe to use from any thread.
package final class NodeRecord: Sendable {
    package let name: NodeName
    /// The incarnation with which this process started. Records of its content under another boot are invalid.
    package let boot: UInt64
    package let incarnation: UInt64
    /// `ip:port`. It is advice: the node that answers there proves its name by its certificate.
    package let address: String
    /// The failure and cost domain of the node. May be empty.
    package let zone: String
    /// The program's version.
    package let version: String
    /// The commit that the program was built from. Empty if unknown.
    package let commit: String
    /// The node's `cluster.retain` budget. Zero if it is no holder, as in releases without retention.
    package let retainBytes: UInt64
    /// Whether the owner has left the cluster.
    package let hasLeft: Bool
    /// Signature and certificate, opaque here. The shell verifies them before it hands the record in.
    package let proof: [UInt8]

    /// A hash of the name that is the same on all nodes: the bucket of anti-entropy and the index of the table.
    let nameHash: UInt64

    /// Nil when a limit is exceeded, or when the incarnation is lower than the boot or not below
    /// `MembershipLimits.maxIncarnation`.
    package init?(
        name: NodeName, boot: UInt64, incarnation: UInt64, address: String, zone: String = "", version: String = "",
        commit: String = "", retainBytes: UInt64 = 0, hasLeft: Bool = false, proof: [UInt8] = []
    ) {
        guard boot <= incarnation, incarnation < MembershipLimits.maxIncarnation,
            address.utf8.count <= MembershipLimits.maxAddressBytes,
            zone.utf8.count <= MembershipLimits.maxZoneBytes,
            version.utf8.count <= MembershipLimits.maxVersionBytes,
            commit.utf8.count <= MembershipLimits.maxCommitBytes,
            proof.count <= MembershipLimits.maxProofBytes
        else { return nil }
        self.name = name
        self.boot = boot
        self.incarnation = incarnation
        self.address = address
        self.zone = zone
        self.version = version
        self.commit = commit
        self.retainBytes = retainBytes
        self.hasLeft = hasLeft
        self.proof = proof
        nameHash = StableHash.name(name)
    }

    /// This record with a proof, as a signer gives it back. Nil when the proof is too long.
    package func signed(proof: [UInt8]) -> NodeRecord? {
        NodeRecord(
            name: name, boot: boot, incarnation: incarnation, address: address, zone: zone, version: version,
            commit: commit, retainBytes: retainBytes, hasLeft: hasLeft, proof: proof)
    }
}

extension NodeRecord: Equatable, CustomStringConvertible {
    package static func == (a: NodeRecord, b: NodeRecord) -> Bool {
        a === b
            || (a.name == b.name && a.boot == b.boot && a.incarnation == b.incarnation && a.address == b.address
                && a.zone == b.zone && a.version == b.version && a.commit == b.commit && a.hasLeft == b.hasLeft
                && a.retainBytes == b.retainBytes && a.proof == b.proof)
    }

    package var description: String { "\(name)@\(incarnation)" }
}

/// The state of a member, as this node sees it.
package enum MemberState: UInt8, Sendable, CaseIterable {
    case alive
    /// The member is accused of not answering, and has some time to refute that.
    case suspect
    /// The member did not refute the accusation in time. It is kept for a while, so that old news does not revive it,
    /// and so that it is looked for after a partition.
    case dead
    /// The member has left the cluster.
    case left
}

/// One member as this node sees it.
package struct Member: Equatable, Sendable {
    package let record: NodeRecord
    package let state: MemberState
    /// The time when it got this state or record, on the caller's clock.
    package let since: Duration
    /// Smoothed time from probe to answer; nil before the first answer.
    package let roundTrip: Duration?
}

/// The version of a content record. Only versions of the node's current boot are valid.
package struct ContentVersion: Hashable, Comparable, Sendable {
    package let boot: UInt64
    package let counter: UInt32

    package init(boot: UInt64, counter: UInt32) {
        self.boot = boot
        self.counter = counter
    }

    package static func < (a: ContentVersion, b: ContentVersion) -> Bool {
        (a.boot, a.counter) < (b.boot, b.counter)
    }
}

/// One node's record of one blob (docs/internals/formats/cluster.md, "Content records, version 2"). `Membership`
/// ignores it. Nodes exchange such records outside gossip, in the same form.
package struct ContentItem: Equatable, Sendable {
    package let node: NodeName
    package let blob: WireID
    package let version: ContentVersion
    /// Whether the node has removed the blob.
    package let isGone: Bool
    /// At most `MembershipLimits.maxContentPayload` bytes.
    package let payload: [UInt8]

    /// Nil when the payload is too long.
    package init?(node: NodeName, blob: WireID, version: ContentVersion, isGone: Bool = false, payload: [UInt8]) {
        guard payload.count <= MembershipLimits.maxContentPayload else { return nil }
        self.node = node
        self.blob = blob
        self.version = version
        self.isGone = isGone
        self.payload = payload
    }
}

/// Hashes that are the same on all nodes. They are part of the protocol (docs/internals/formats/cluster.md,
/// "Gossip, version 2").
enum StableHash {
    /// FNV-1a (64 bit) of the name, mixed so that its top bits are as good as the others.
    static func name(_ name: NodeName) -> UInt64 {
        var hash: UInt64 = 0xCBF2_9CE4_8422_2325
        for byte in name.text.utf8 { hash = (hash ^ UInt64(byte)) &* 0x0000_0100_0000_01B3 }
        return SplitMix64.mix(hash)
    }

    /// The part that a living member adds to its bucket.
    static func member(_ record: NodeRecord) -> UInt64 {
        SplitMix64.mix(record.nameHash ^ SplitMix64.mix(record.incarnation))
    }

    static func bucket(_ nameHash: UInt64) -> Int { Int(nameHash >> 56) }
}
