import ChunkModel

/// The bytes that are promised on one file system and not written yet, and whether more would fit. A value.
package struct SpaceLedger: Sendable {
    struct Claim: Sendable {
        /// The bytes that each layer or model file is expected to take. One that several claims name counts once.
        var layers: [Digest: UInt64] = [:]
        /// The part of `layers` that has not arrived.
        var left: Double = 1
        /// The bytes of a copy, which no other claim shares.
        var copy: UInt64 = 0
    }

    /// Limit of a size that is believed. Sizes come from registries, and their sums must not overflow.
    package static let maxSize: UInt64 = 1 << 44

    var minFreePercent: Int = 0
    /// The bytes that hydration has yet to write.
    var hydration: UInt64 = 0
    var claims: [UInt64: Claim] = [:]

    /// The bytes that stay free whatever `quota.minFree` is: twice what chunkgate leaves to other programs, so that
    /// readers can still get chunks.
    package static func leastFree(of total: UInt64) -> UInt64 { min(max(total / 25, 128 << 20), 2 << 30, total / 8) }

    /// What all claims have yet to write, except for layers that the whole disk could not hold.
    func unwritten(total: UInt64) -> UInt64 { layers.values.reduce(copies) { $0 + ($1 < total ? $1 : 0) } }

    /// The bytes to free before an optional claim leaves `quota.minFree`, after all that is promised.
    /// - Parameter chunks: the bytes that will be stored from a copy, which hydration may have counted already.
    func shortfall(for claim: Claim, chunks: UInt64 = 0, free: UInt64, total: UInt64) -> UInt64 {
        let running: [Digest: UInt64] = layers
        var added: UInt64 = min(claim.copy, Self.maxSize)
        for (layer, size) in claim.layers where running[layer] == nil { added += min(size, Self.maxSize) }
        guard added > 0 else { return 0 }
        let floor: UInt64 = max(total / 100 * UInt64(minFreePercent), Self.leastFree(of: total))
        let stored: UInt64 = max(min(chunks, Self.maxSize), hydration < total ? hydration : 0)
        let wanted: UInt64 = floor + unwritten(total: total) + stored + added
        return wanted - min(wanted, free)
    }

    /// The ledger for a copy without which a read would fail. It yields neither to `quota.minFree` nor to estimates.
    var forRequired: SpaceLedger { SpaceLedger(claims: [0: Claim(copy: copies)]) }

    private var copies: UInt64 { claims.values.reduce(0) { $0 + min($1.copy, Self.maxSize) } }

    private var layers: [Digest: UInt64] {
        var layers: [Digest: UInt64] = [:]
        for claim in claims.values {
            for (layer, size) in claim.layers {
                layers[layer] = min(layers[layer] ?? .max, UInt64(Double(min(size, Self.maxSize)) * claim.left))
            }
        }
        return layers
    }
}
