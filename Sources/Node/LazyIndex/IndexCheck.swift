import ChunkModel
import Integrity
import OCISpec

/// The result of a check of an index's vouchers, for people. Nodes ask chunkgate instead.
package struct IndexCheck: Sendable {
    /// Archives of the layers whose parts are complete and signed.
    package private(set) var layers: Set<Digest> = []
    /// Identities of the indexers that have signed these layers, in alphabetical order.
    package let signers: [String]
    /// Whether each of these layers is signed by an indexer of the authorities.
    package let isTrusted: Bool

    /// Reads the vouchers of an index.
    /// - Parameters:
    ///   - authorities: certificates in PEM, as chunkgate reads them.
    ///   - read: returns a part of the index, verified, of at most so many bytes.
    package init(
        of index: LazyIndex, authorities: [UInt8],
        read: @escaping @Sendable (_ part: Descriptor, _ limit: Int) async throws -> [UInt8]
    ) async throws {
        let trusted = VoucherAuthorities(pem: authorities)
        var found: [(archive: Digest, signer: String, isTrusted: Bool)] = []
        try await withThrowingTaskGroup(of: (Digest, String, Bool)?.self) { group in
            for (archive, layer) in index.layers {
                group.addTask {
                    let bytes = try await read(layer.voucher, LayerVoucher.maxBytes)
                    guard let voucher = LayerVoucher(decoding: bytes), voucher.archive == archive,
                        voucher.headers == layer.headers.digest, voucher.index == layer.chunks?.digest,
                        let signer = voucher.claimedSigner
                    else { return nil }
                    return (archive, signer, trusted.signer(of: voucher) != nil)
                }
            }
            for try await layer in group { if let layer { found.append(layer) } }
        }
        layers = Set(found.map(\.archive))
        signers = Set(found.map(\.signer)).sorted()
        isTrusted = !found.isEmpty && found.allSatisfy(\.isTrusted)
    }
}
