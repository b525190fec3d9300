import ChunkCore

/// Why something is not retained. The raw value appears in JSON and in metric labels. Lasting reasons come first.
package enum RetentionReason: String, CaseIterable, Sendable {
    case noHolders = "no_holders"
    /// It matches `cluster.unshared`. Only the node that uses it knows that.
    case unshared
    /// No holder may pull it.
    case accessDenied = "access_denied"
    /// It is larger than the budgets of all holders that may pull it.
    case tooLarge = "too_large"
    /// Images of a higher rank fill the budgets.
    case budgetFull = "budget_full"
    /// No holder has heard of it, or it was evicted and forgotten.
    case notOffered = "not_offered"
    case transferring
}

/// How well a layer or image is retained.
package struct RetentionStatus: Equatable, Sendable {
    /// The number of copies of the rarest segment.
    package var copies = 0
    package var wantedCopies = 0
    package var bytes: UInt64 = 0
    /// The bytes that have at least one copy.
    package var retainedBytes: UInt64 = 0
    /// The bytes of all copies.
    package var storedBytes: UInt64 = 0
    /// Nil if every segment has a copy.
    package var reason: RetentionReason?
    /// Whether waiting would add no copies.
    package var isConverged = false
}

/// Counts copies in the inventories of the holders that answered. Any node can do so.
package struct RetentionCensus: Sendable {
    private let inventories: [(key: NodeName, value: Inventory)]

    package init(_ inventories: [NodeName: Inventory]) { self.inventories = inventories.sorted { $0.key < $1.key } }

    /// The holders that have a segment, ordered by name.
    package func holders(of id: WireID, segment: Int) -> [NodeName] {
        inventories.filter { $0.value[id]?.held.contains(segment) == true }.map(\.key)
    }

    /// The status of a layer, or only of its `needed` segments.
    package func status(of id: WireID, needed: SegmentSet? = nil) -> RetentionStatus {
        let listed = inventories.compactMap { $0.value[id] }
        guard let layer = listed.first(where: { !$0.isRefused })?.layer else {
            let staying = inventories.filter { !$0.value.isDraining }
            let reason: RetentionReason =
                staying.isEmpty ? .noHolders : staying.allSatisfy { $0.value[id] != nil } ? .accessDenied : .notOffered
            return RetentionStatus(
                bytes: listed.first?.layer.bytes ?? 0, reason: reason, isConverged: reason != .notOffered)
        }
        let holdings = listed.filter { !$0.isRefused && $0.layer.isCutLike(layer) }
        let counts = (0..<layer.segmentCount).filter { needed?.contains($0) ?? true }
            .map { segment in holdings.count { $0.held.contains(segment) } }
        func bytes(_ segments: Int) -> UInt64 { min(layer.bytes, UInt64(segments) * layer.segmentBytes) }
        let wanted = holdings.map(\.verdict.copies).max() ?? 0
        let copies = counts.min() ?? wanted
        return RetentionStatus(
            copies: copies, wantedCopies: wanted, bytes: bytes(counts.count),
            retainedBytes: bytes(counts.count { $0 > 0 }),
            storedBytes: UInt64(counts.reduce(0, +)) * layer.segmentBytes,
            reason: copies > 0 ? nil : wanted > 0 ? .transferring : reason(for: holdings[0].verdict),
            isConverged: copies >= wanted)
    }

    /// The status of an image or model, which is that of its worst layer.
    package func status(ofAll ids: [WireID]) -> RetentionStatus {
        let layers = Set(ids).map { status(of: $0) }
        return RetentionStatus(
            copies: layers.map(\.copies).min() ?? 0, wantedCopies: layers.map(\.wantedCopies).min() ?? 0,
            bytes: layers.reduce(0) { $0 + $1.bytes }, retainedBytes: layers.reduce(0) { $0 + $1.retainedBytes },
            storedBytes: layers.reduce(0) { $0 + $1.storedBytes },
            reason: RetentionReason.allCases.first { reason in layers.contains { $0.reason == reason } },
            isConverged: layers.allSatisfy(\.isConverged))
    }

    private func reason(for verdict: Verdict) -> RetentionReason {
        if verdict == .tooLarge { return .tooLarge }
        return inventories.allSatisfy(\.value.isDraining) ? .noHolders : .budgetFull
    }
}
