import ChunkModel
import Concurrency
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
        let found: [(archive: Digest, signer: String, isTrusted: Bool)] = try await index.layers.concurrentMap {
            (archive, layer) -> (Digest, String, Bool)? in
            guard let voucher = try await layer.voucher(for: archive, read: read), let signer = voucher.claimedSigner
            else { return nil }
            return (archive, signer, trusted.signer(of: voucher) != nil)
        }.compactMap { $0 }
        layers = Set(found.map(\.archive))
        signers = Set(found.map(\.signer)).sorted()
        isTrusted = !found.isEmpty && found.allSatisfy(\.isTrusted)
    }
}

extension LazyIndex.Layer {
    /// Reads the voucher; nil unless it names this archive and these parts. Its signature is not checked.
    package func voucher(
        for archive: Digest, read: (_ part: Descriptor, _ limit: Int) async throws -> [UInt8]
    ) async throws -> LayerVoucher? {
        guard let found = LayerVoucher(decoding: try await read(voucher, LayerVoucher.maxBytes)) else { return nil }
        return found.archive == archive && found.headers == headers.digest && found.index == chunks?.digest
            ? found : nil
    }
}
