import ChunkCore

/// The bytes that are promised on one file system and not written yet, and whether more would fit. A value.
package struct SpaceLedger: Sendable {
    struct Claim: Sendable {
        /// The bytes that each layer or model file is expected to take. One that several claims name counts once.
        var layers: [Digest: UInt64] = [:]
        /// The part of `layers` that has not arrived.
        var left: Double = 1
        /// The bytes of a copy, which no other claim shares.
        var copy: UInt64 = 0
        /// Nil for optional data that nothing checks after its admission, so that it keeps all its space.
        var credit: SpaceCredit?
        var isPreheat: Bool = false
        var isRevocable: Bool = false

        var unwritten: UInt64 { layers.values.reduce(min(copy, maxSize)) { $0 + part(left, of: $1) } }
        var trustedShare: Double { credit?.share(of: unwritten) ?? 1 }

        /// Makes a change, and credits it.
        mutating func update(_ change: (inout Claim) -> Void) {
            let old: UInt64 = unwritten
            change(&self)
            let new: UInt64 = unwritten
            credit?.note(from: old, to: new)
        }

        /// Returns bytes of the copy. Giving up the rest is no progress that could support a later size.
        mutating func release(_ bytes: UInt64) {
            update { $0.copy -= min($0.copy, bytes) }
            if copy == 0, credit != nil { credit = SpaceCredit() }
        }
    }

    /// Limit of a size that is believed. Sizes come from registries, and their sums must not overflow.
    package static let maxSize: UInt64 = 1 << 44
    private static let maxGrace: Duration = .seconds(120)
    /// `grace` returns this much slower than it is spent, so false sizes count for at most a fifth of the time.
    private static let graceRecovery: Int = 4

    var minFreePercent: Int = 0
    /// The bytes that hydration has yet to write.
    var hydration: UInt64 = 0
    var claims: [UInt64: Claim] = [:]
    var hydrationCredit: SpaceCredit?
    var time: Duration = .zero
    /// How much longer sizes that no progress supports may keep optional data out. All claims share it, since each new
    /// pull has new credit.
    var grace: Duration = maxGrace

    var trustedHydration: UInt64 { Self.part(hydrationCredit?.share(of: hydration) ?? 1, of: hydration) }

    mutating func noteHydration(unwritten: UInt64) {
        hydrationCredit?.note(from: hydration, to: unwritten)
        hydration = unwritten
    }

    /// Lets credit expire.
    mutating func advance(to now: Duration) {
        precondition(now >= time, "time runs backward")
        let isUnproven: Bool =
            hydrationCredit?.isUnproven(hydration) == true
            || claims.values.contains { $0.credit?.isUnproven($0.unwritten) == true }
        let spent: Duration = isUnproven ? min(now - time, SpaceCredit.period * 2) : .zero
        let regained: Duration = (now - time - spent) / Self.graceRecovery
        grace = min(Self.maxGrace, max(.zero, grace - spent) + regained)
        for _ in 0..<min(Int(now / SpaceCredit.period) - Int(time / SpaceCredit.period), 2) {
            hydrationCredit?.endPeriod()
            for id in claims.keys { claims[id]?.credit?.endPeriod() }
        }
        time = now
    }

    /// The bytes that stay free whatever `quota.minFree` is: twice what chunkgate leaves to other programs, so that
    /// readers can still get chunks.
    package static func leastFree(of total: UInt64) -> UInt64 { min(max(total / 25, 128 << 20), 2 << 30, total / 8) }

    /// What all claims are trusted to write yet, except for layers that the whole disk could not hold.
    func unwritten(total: UInt64) -> UInt64 {
        let copies: UInt64 = claims.values.reduce(0) { $0 + Self.part($1.trustedShare, of: $1.copy) }
        return layers.values.reduce(copies) { $0 + ($1.declared < total ? $1.trusted : 0) }
    }

    /// The bytes to free before an optional claim leaves `quota.minFree`, after all that is promised.
    /// - Parameter chunks: the bytes that will be stored from a copy, which hydration may have counted already.
    func shortfall(for claim: Claim, chunks: UInt64 = 0, free: UInt64, total: UInt64) -> UInt64 {
        guard grace > .zero else { return proven.shortfall(for: claim, chunks: chunks, free: free, total: total) }
        let running: [Digest: Layer] = layers
        var added: UInt64 = min(claim.copy, Self.maxSize)
        for (layer, size) in claim.layers {
            added += running[layer].map { $0.declared - $0.trusted } ?? min(size, Self.maxSize)
        }
        guard added > 0 else { return 0 }
        let floor: UInt64 = max(total / 100 * UInt64(minFreePercent), Self.leastFree(of: total))
        let stored: UInt64 = max(min(chunks, Self.maxSize), hydration < total ? trustedHydration : 0)
        let wanted: UInt64 = floor + unwritten(total: total) + stored + added
        return wanted - min(wanted, free)
    }

    /// Like `shortfall`, for the next bytes of a preheated image. The estimates for preheating's own downloads do not
    /// count, since an image that does not compress would never fit. A margin covers what its pieces unpack to.
    /// - Parameter others: the bytes that other preheated images have yet to write.
    func shortfall(forPreheating bytes: UInt64, others: UInt64, free: UInt64, total: UInt64) -> UInt64 {
        var ledger: SpaceLedger = self
        ledger.claims = claims.filter { !$0.value.isPreheat }
        let margin: UInt64 = min(total / 100 * UInt64(minFreePercent), Self.leastFree(of: total))
        return ledger.shortfall(
            for: Claim(copy: min(bytes, Self.maxSize) + margin), chunks: others, free: free, total: total)
    }

    /// The ledger for a copy without which a read would fail. It yields neither to `quota.minFree` nor to estimates.
    var forRequired: SpaceLedger { SpaceLedger(claims: [0: Claim(copy: copies)]) }

    /// The ledger for the next write of a revocable copy. It yields to `quota.minFree`, but not to estimates.
    var forRevocable: SpaceLedger {
        SpaceLedger(minFreePercent: minFreePercent, claims: claims.filter { $0.value.credit == nil })
    }

    /// This ledger without the sizes that no progress supports.
    private var proven: SpaceLedger {
        var ledger: SpaceLedger = self
        ledger.grace = Self.maxGrace
        ledger.hydrationCredit?.dropDeclared()
        for id in claims.keys { ledger.claims[id]?.credit?.dropDeclared() }
        return ledger
    }

    /// Without revocable copies, which together may have declared more than the disk holds.
    private var copies: UInt64 {
        claims.values.filter { !$0.isRevocable }.reduce(0) { $0 + min($1.copy, Self.maxSize) }
    }

    private static func part(_ share: Double, of size: UInt64) -> UInt64 { UInt64(Double(min(size, maxSize)) * share) }

    /// The unwritten bytes of a layer. `trusted` is at most `declared`.
    private typealias Layer = (declared: UInt64, trusted: UInt64)

    private var layers: [Digest: Layer] {
        var layers: [Digest: Layer] = [:]
        for claim in claims.values {
            let share: Double = claim.trustedShare
            for (layer, size) in claim.layers {
                let known: Layer = layers[layer] ?? (.max, 0)
                let left: UInt64 = Self.part(claim.left, of: size)
                let declared: UInt64 = min(known.declared, left)
                layers[layer] = (declared, min(declared, max(known.trusted, Self.part(share, of: left))))
            }
        }
        return layers
    }
}
