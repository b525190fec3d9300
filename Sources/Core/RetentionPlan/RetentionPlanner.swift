import ChunkCore

/// Decides what one holder downloads and deletes (docs/internals/formats/cluster.md, "Holders").
///
/// A value without clock or I/O; `now` is any monotonic clock. A plan is derived from the holdings alone, so an action
/// that failed or was skipped is simply part of the next plan.
///
/// Data is lost if a second holder vanishes before the repair has ended. A draining holder avoids that, since it
/// reports when others have its share.
package struct RetentionPlanner: Sendable {
    /// What this holder tells other nodes, as of the last plan.
    package private(set) var inventory: Inventory?

    private let name: NodeName
    private let zone: String
    private var gossipedBudget: UInt64?
    private var roster: HolderRoster
    /// The layers from before a restart. They stay as they are while the view may lack holders.
    private var restored: Set<WireID>
    private let earlierHolders: Int
    /// When each surplus layer was first published as such.
    private var surplusSince: [WireID: Duration] = [:]
    private var repairs: TokenBucket

    /// - Parameters:
    ///   - restored: the layers that were found on disk.
    ///   - earlierHolders: the last `otherHolders` of the earlier process. Without it, the first answer must do.
    package init(
        name: NodeName, zone: String, restored: [WireID], earlierHolders: Int? = nil,
        limits: RetentionLimits = RetentionLimits(), now: Duration
    ) {
        self.name = name
        self.zone = zone
        self.restored = Set(restored)
        self.earlierHolders = earlierHolders ?? 1
        roster = HolderRoster(limits: limits, now: now)
        let rate = Double(limits.repairBytesPerSecond)
        repairs = TokenBucket(rate: rate, burst: rate, now: now)
    }

    /// The number of other holders whose answers the next process has to await. Store it with the layers.
    package var otherHolders: Int { max(roster.stayingCount, restored.isEmpty ? 0 : earlierHolders) }

    /// Sets the holders that gossip reports as alive or suspect, including this one.
    package mutating func setMembers(_ live: [RetentionHolder], now: Duration) {
        gossipedBudget = live.first { $0.name == name }?.budget ?? gossipedBudget
        roster.setMembers(live.filter { $0.name != name }, now: now)
    }

    /// Takes a member's inventory. `requestedAt` must not be later than the request, or copies may be lost.
    package mutating func receive(_ inventory: Inventory, from holder: NodeName, requestedAt: Duration) {
        roster.receive(inventory, from: holder, requestedAt: requestedAt)
    }

    /// Whether another holder has segments of a layer. This holder then keeps listing it.
    package func isHeldElsewhere(_ id: WireID) -> Bool { roster.isHeld(id) }

    /// Charges a repair, and returns how long to wait before it.
    package mutating func repairDelay(bytes: Int, now: Duration) -> Duration {
        repairs.fill(now: now)
        // A holder that has just started may be the replacement, and has the most room.
        let isUrgent = roster.isReplacing(now: now) || roster.isStarting(now: now)
        defer { repairs.take(isUrgent ? bytes / RetentionLimits.replacementSpeedup : bytes) }
        return repairs.mayTake ? .zero : repairs.readyAt - now
    }

    /// Compares the holdings with the placement. `budget` is the number of bytes that segments may take now. The holder
    /// wants to delete the layers in `recopied` together and copy its share again, so one other copy makes them surplus.
    /// The node has the layers in `own` for its own images.
    package mutating func plan(
        holdings: [Holding], images: [RetainedImage] = [], recopied: Set<WireID> = [], own: Set<WireID> = [],
        budget limit: UInt64, isDraining: Bool = false, now: Duration
    ) -> RetentionActions {
        roster.advance(to: now)
        let budget: UInt64 = limit + Self.credit(for: own, in: holdings)
        var holdings: [Holding] = holdings
        // The placement depends on every holder's last verdicts.
        for index in holdings.indices {
            if let last = inventory?[holdings[index].layer.id] { holdings[index].verdict = last.verdict }
        }
        let listed = Inventory(budget: budget, isDraining: isDraining, holdings: holdings, images: images)
        let holder = RetentionHolder(name: name, zone: zone, budget: gossipedBudget ?? budget)
        let view = HolderView(own: holder, inventory: listed, peers: roster.peers, now: now)
        let placement = Placement(view)
        if !restored.isEmpty, !roster.isStarting(now: now) || explainsRestored(placement, view) { restored = [] }
        // A process that has just started does not know what the holders that it has not heard yet have.
        let isInformed = view.isComplete || !roster.isStarting(now: now)

        var actions = RetentionActions(isHandedOver: isDraining && isInformed)
        let open: [RetainedImage] = images.filter(\.isOpen)
        // `recopied` goes first, since a set of layers is confirmed only as a whole.
        let mayThin: Bool = recopied.isEmpty && isInformed && restored.isEmpty
        let steps = placement.thinning.steps.filter { mayThin && $0.site == view.own && $0.isReady }
        let thinned = Set(steps.flatMap(\.layers).map { placement.candidates[$0.index].layer.id })
        actions.surplus = confirmSurplus(
            placement, view, images: open.map(\.layers), recopied: recopied.union(thinned), now: now)
        actions.isThinning = !placement.thinning.steps.isEmpty
        if thinned.isSubset(of: actions.surplus) {
            actions.thinned = thinned
            actions.reopen = Set(steps.flatMap(\.images).map { placement.images[$0].candidate.image.id })
        }
        actions.surplus.subtract(thinned)

        let kept: [Int] = keep(placement, view, budget: budget, isInformed: isInformed, &actions)
        let used: UInt64 = kept.reduce(0) {
            $0 + placement.candidates[$1].bytes(placement.candidates[$1].held[view.own])
        }
        for index in kept where placement.verdicts[index].copies > 0 {
            let id = placement.candidates[index].layer.id
            guard listed[id]?.isRefused == false else { continue }
            if isInformed, !restored.contains(id) { actions.downloads += Self.downloads(of: index, placement, view) }
            if isDraining, !Self.isHandedOver(index, placement, view) { actions.isHandedOver = false }
        }
        actions.downloads = actions.downloads.filter { used + $0.bytes <= budget }
            .sorted { $0.sources.count < $1.sources.count }

        let keptLayers = Set(kept.map { placement.candidates[$0].layer.id })
        let dropped = Set(holdings.filter { !$0.held.isEmpty }.map(\.layer.id)).subtracting(keptLayers)
        let surplus: Set<WireID> = actions.surplus.subtracting(recopied)
        for image in open {
            let held: [WireID] = image.layers.filter { listed[$0]?.held.isEmpty == false }
            if !dropped.isDisjoint(with: image.layers) || !held.isEmpty && held.allSatisfy(surplus.contains) {
                actions.evict.insert(image.id)
            }
        }
        actions.evict.formIntersection(open.map(\.id))
        actions.open.formIntersection(images.filter { !$0.isOpen }.map(\.id))
        publish(listed, placement, keeping: keptLayers, evicting: actions.evict)
        return actions
    }

    /// Segments of the node's own layers take no further space, so they and the rest may each fill the budget. More
    /// would have to go at once when the node removes its images.
    private static func credit(for own: Set<WireID>, in holdings: [Holding]) -> UInt64 {
        let all: UInt64 = holdings.reduce(0) { $0 + $1.heldBytes }
        let free: UInt64 = holdings.reduce(0) { $0 + (own.contains($1.layer.id) ? $1.heldBytes : 0) }
        return min(free, all - free)
    }

    /// Chooses the images that stay on this holder, and returns their layers, the highest first.
    private func keep(
        _ placement: Placement, _ view: HolderView, budget: UInt64, isInformed: Bool, _ actions: inout RetentionActions
    ) -> [Int] {
        let candidates: [Candidate] = placement.candidates
        var kept: [Int] = []
        var isKept = [Bool](repeating: false, count: candidates.count)
        var used: UInt64 = 0
        for ranked in placement.images {
            let image: CandidateImage = ranked.candidate
            let new: [Int] = image.layers.filter { !isKept[$0] }
            let bytes: UInt64 = new.reduce(0) { $0 + candidates[$1].bytes(candidates[$1].held[view.own]) }
            let mayGo: Bool = isInformed && !new.contains { restored.contains(candidates[$0].layer.id) }
            guard ranked.isAdmitted || ranked.isSpared || !mayGo, budget > 0, used + bytes <= budget else {
                actions.evict.insert(image.image.id)
                continue
            }
            used += bytes
            kept += new
            for layer in new { isKept[layer] = true }
            let hasRepairs: Bool = new.contains { Self.downloads(of: $0, placement, view).contains(where: \.isRepair) }
            if ranked.isAdmitted, image.isAvailable || hasRepairs { actions.open.insert(image.image.id) }
        }
        return kept
    }

    /// Updates the inventory to what is left after the plan's evictions.
    private mutating func publish(
        _ listed: Inventory, _ placement: Placement, keeping kept: Set<WireID>, evicting evicted: Set<WireID>
    ) {
        var holdings = listed.holdings.filter(\.isRefused).map { Holding(layer: $0.layer, isRefused: true) }
        for (candidate, verdict) in zip(placement.candidates, placement.verdicts) {
            let id = candidate.layer.id
            guard var holding = listed[id], !holding.isRefused else { continue }
            if !kept.contains(id) { holding.held = SegmentSet() }
            holding.verdict = verdict
            holding.isSurplus = surplusSince[id] != nil
            holdings.append(holding)
        }
        var images: [RetainedImage] = listed.images ?? []
        for index in images.indices where evicted.contains(images[index].id) { images[index].isOpen = false }
        inventory = Inventory(budget: listed.budget, isDraining: listed.isDraining, holdings: holdings, images: images)
    }

    /// Whether no holder from before the restart is missing from the view: as many have answered, or no copy is missing.
    private func explainsRestored(_ placement: Placement, _ view: HolderView) -> Bool {
        if view.isComplete, roster.stayingCount >= earlierHolders { return true }
        let layers = placement.candidates.filter { restored.contains($0.layer.id) }
        guard view.isComplete, layers.contains(where: { !$0.held[view.own].isEmpty }) else { return false }
        if view.holders.count == 1 { return layers.allSatisfy { $0.lacking(1).isEmpty } }
        return layers.allSatisfy { $0.lacking(2) == $0.lacking(1) }
    }

    private static func downloads(of index: Int, _ placement: Placement, _ view: HolderView) -> [RetentionActions
        .Download]
    {
        let candidate = placement.candidates[index]
        return placement.assignment.shares[index][view.own].subtracting(candidate.held[view.own]).segments.map {
            RetentionActions.Download(
                layer: candidate.layer.id, segment: $0, bytes: candidate.layer.segmentBytes,
                sources: view.sources(of: $0, in: candidate))
        }
    }

    /// Whether every segment of this holder is served by another, and none is still to be downloaded.
    private static func isHandedOver(_ index: Int, _ placement: Placement, _ view: HolderView) -> Bool {
        let candidate = placement.candidates[index]
        let pending = zip(placement.assignment.shares[index], candidate.held).map { $0.subtracting($1) }
        let held = candidate.held[view.own]
        return view.isCovered(candidate, copies: 1) && held.lacking(1, in: pending) == held
    }

    /// Publishes redundant layers as surplus, and returns those that newer inventories have confirmed since.
    ///
    /// Of holders that would rely on each other, the later to publish sees the intention of the earlier, and does not
    /// count its copy. If they publish at once, those with lower names withdraw.
    private mutating func confirmSurplus(
        _ placement: Placement, _ view: HolderView, images: [[WireID]], recopied: Set<WireID>, now: Duration
    ) -> Set<WireID> {
        let held = placement.candidates.filter { !$0.held[view.own].isEmpty }
        func keeps(_ holder: Int, _ id: WireID) -> Bool { view.holders[holder].inventory?[id]?.isSurplus == false }
        func copies(_ id: WireID) -> Int { recopied.contains(id) ? 1 : 2 }
        var needed: Set<WireID> = []
        for candidate in held {
            let id = candidate.layer.id
            if !view.isCovered(candidate, copies: copies(id), by: { $0 < view.own || keeps($0, id) }) {
                needed.insert(id)
            }
        }
        let mayRecopy = needed.isDisjoint(with: recopied)
        needed.formUnion(images.filter { $0.contains(where: needed.contains) }.joined())
        if mayRecopy { needed.subtract(recopied) } else { needed.formUnion(recopied) }
        let published = surplusSince
        surplusSince = [:]
        var confirmed: Set<WireID> = []
        for candidate in held where !needed.contains(candidate.layer.id) {
            let id = candidate.layer.id
            let since = published[id] ?? now
            surplusSince[id] = since
            let isConfirmed = view.isCovered(candidate, copies: copies(id)) {
                view.holders[$0].heardAt > since && keeps($0, id)
            }
            if isConfirmed { confirmed.insert(id) }
        }
        return confirmed
    }
}
