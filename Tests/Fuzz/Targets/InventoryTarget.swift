import ChunkCore
import RetentionPlan

/// An inventory that is accepted is also counted and planned with, so that its sums may overflow.
@Sendable func fuzzInventory(_ bytes: [UInt8]) {
    guard let inventory = Inventory(encoded: bytes) else { return }
    require(Inventory(encoded: inventory.encoded) == inventory, "writing and reading changes the inventory")
    let names = ["a", "b", "c"].compactMap { NodeName($0) }
    let status = RetentionCensus([names[1]: inventory]).status(ofAll: inventory.holdings.map(\.layer.id))
    require(status.retainedBytes <= status.bytes, "more is retained than exists")

    var planner = RetentionPlanner(name: names[0], zone: "", restored: [], now: .zero)
    planner.setMembers(names.map { RetentionHolder(name: $0, zone: "", budget: inventory.budget) }, now: .zero)
    for name in names { planner.receive(inventory, from: name, requestedAt: .zero) }
    let budget = inventory.budget / 2
    let actions = planner.plan(holdings: inventory.holdings, images: inventory.images ?? [], budget: budget, now: .zero)
    let kept: UInt64 = planner.inventory?.holdings.map(\.heldBytes).reduce(0, +) ?? 0
    require(kept + (actions.downloads.map(\.bytes).max() ?? 0) <= budget, "the plan exceeds the budget")
}
