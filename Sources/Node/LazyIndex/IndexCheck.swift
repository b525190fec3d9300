import ChunkCore
import Concurrency
import Integrity
import OCISpec

/// The result of a check of an index's attestations, for people. Nodes ask chunkgate instead.
package struct IndexCheck: Sendable {
    /// Archives of the layers whose parts are complete and signed.
    package private(set) var layers: Set<Digest> = []
    /// Identities of the indexers that have signed these layers, in alphabetical order.
    package let signers: [String]
    /// Whether each of these layers is signed by an indexer of the authorities.
    package let isTrusted: Bool

    /// Reads the attestations of an index.
    /// - Parameters:
    ///   - authorities: certificates in PEM, as chunkgate reads them.
    ///   - read: returns a part of the index, verified, of at most so many bytes.
    package init(
        of index: LazyIndex, authorities: [UInt8],
        read: @escaping @Sendable (_ part: Descriptor, _ limit: Int) async throws -> [UInt8]
    ) async throws {
        let trusted = AttestationAuthorities(pem: authorities)
        let found: [(diffID: Digest, signer: String, isTrusted: Bool)] = try await index.layers.concurrentMap {
            (diffID, layer) -> (Digest, String, Bool)? in
            guard let attestation = try await layer.attestation(for: diffID, read: read),
                let signer = attestation.claimedSigner
            else { return nil }
            return (diffID, signer, trusted.signer(of: attestation) != nil)
        }.compactMap { $0 }
        layers = Set(found.map(\.diffID))
        signers = Set(found.map(\.signer)).sorted()
        isTrusted = !found.isEmpty && found.allSatisfy(\.isTrusted)
    }
}

extension LazyIndex.Layer {
    /// Reads the attestation; nil unless it names this archive and these parts. Its signature is not checked.
    package func attestation(
        for diffID: Digest, read: (_ part: Descriptor, _ limit: Int) async throws -> [UInt8]
    ) async throws -> LayerAttestation? {
        guard let found = LayerAttestation(decoding: try await read(attestation, LayerAttestation.maxBytes)) else {
            return nil
        }
        return found.diffID == diffID && found.headers == headers.digest && found.index == chunks?.digest
            ? found : nil
    }
}
