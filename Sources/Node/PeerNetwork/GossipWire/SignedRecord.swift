import ChunkCore
import FoundationEssentials
import Gossip
import SwiftProtobuf

/// A member's record as its owner signed it: the proof of a `NodeRecord`. The bytes are forwarded unchanged. So a field
/// of a newer version survives nodes that do not know it, and the signature stays valid.
///
/// This type verifies nothing. The shell does that, since it knows which authorities the connection trusts.
package struct SignedRecord: Equatable, Sendable {
    /// The bytes that are signed: a `Record` of gossip.proto.
    package let body: [UInt8]
    package let signature: [UInt8]
    /// The owner's leaf certificate, DER.
    package let certificate: [UInt8]
    /// The complete record as it is sent.
    package let bytes: [UInt8]

    /// The bytes that the owner of a record must sign.
    package static func body(of record: NodeRecord) -> [UInt8] {
        let wire = WireRecord.with {
            $0.name = record.name.text
            $0.boot = record.boot
            $0.incarnation = record.incarnation
            $0.address = record.address
            $0.zone = record.zone
            $0.version = record.version
            $0.left = record.hasLeft
            $0.commit = record.commit
            $0.budget = record.retainBytes
        }
        return bytes(wire)
    }

    /// Puts the parts together. Give `bytes` to `NodeRecord.signed(proof:)`.
    package init(body: [UInt8], signature: [UInt8], certificate: [UInt8]) {
        self.body = body
        self.signature = signature
        self.certificate = certificate
        bytes = Self.bytes(
            WireSignedRecord.with {
                $0.body = Data(body)
                $0.signature = Data(signature)
                $0.certificate = Data(certificate)
            })
    }

    /// A record without a signature, which no node accepts from another.
    init(unsigned record: NodeRecord) {
        self.init(body: Self.body(of: record), signature: [], certificate: [])
    }

    /// Reads the proof of a record; nil when the bytes are too long or not such a proof.
    package init?(bytes: [UInt8]) {
        guard bytes.count <= MembershipLimits.maxProofBytes,
            let wire = try? WireSignedRecord(serializedBytes: bytes)
        else { return nil }
        body = Array(wire.body)
        signature = Array(wire.signature)
        certificate = Array(wire.certificate)
        self.bytes = bytes
    }

    /// The record in `body`, with these bytes as its proof; nil when `body` is not a record, or breaks a limit.
    package var record: NodeRecord? {
        guard let wire = try? WireRecord(serializedBytes: body), let name = NodeName(wire.name) else { return nil }
        return NodeRecord(
            name: name, boot: wire.boot, incarnation: wire.incarnation, address: wire.address, zone: wire.zone,
            version: wire.version, commit: wire.commit, retainBytes: wire.budget, hasLeft: wire.left, proof: bytes)
    }

    private static func bytes(_ message: some SwiftProtobuf.Message) -> [UInt8] {
        // Encoding fails only for missing required fields and strings that are not UTF-8. proto3 has no required
        // fields, and Swift has no such strings.
        (try? message.serializedBytes()) ?? []
    }
}
