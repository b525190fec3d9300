import ChunkCore

/// What a holder has learned from offers: which live nodes have each image, and which nodes are likely to stay.
/// A value without a clock.
package struct Suppliers: Sendable {
    private struct Member {
        /// The departures that it has outlasted.
        var outlasted = 0
        /// The most members that there have been since it came, until it was stable.
        var peak = 1
        /// When it left, and the members that have outlasted it, unless it returns. Every upgrade restarts all agents.
        var departure: (time: Duration, witnesses: Set<NodeName>)?

        /// Whether at least half as many members have left since it came.
        var isStable: Bool { 2 * outlasted >= peak }
    }

    private struct Copy {
        let node: NodeName
        let isWhole: Bool
        let isInUse: Bool
        let offeredAt: Duration
    }

    /// Limit of the nodes that are remembered for each image.
    private static let maxCopies = 16

    private let lifetime: Duration
    private var members: [NodeName: Member] = [:]
    /// In the order of their last offers.
    private var copies: [WireID: [Copy]] = [:]

    /// - Parameter lifetime: the time without an offer after which a node is taken to have removed an image, and
    ///   for which a node that has left may return as the same.
    package init(lifetime: Duration) { self.lifetime = lifetime }

    package mutating func note(_ image: WireID, on node: NodeName, isWhole: Bool, isInUse: Bool, now: Duration) {
        if members[node] == nil { members[node] = Member() }
        var others: [Copy] = copies[image]?.filter { $0.node != node } ?? []
        if others.count >= Self.maxCopies {
            others.remove(at: others.firstIndex { !$0.isInUse && members[$0.node]?.isStable != true } ?? 0)
        }
        copies[image] = others + [Copy(node: node, isWhole: isWhole, isInUse: isInUse, offeredAt: now)]
    }

    package mutating func withdraw(_ image: WireID, from node: NodeName) {
        copies[image]?.removeAll { $0.node == node }
    }

    /// Forgets the copies of nodes that have left, and all but these images. Returns the images that such a node was using.
    package mutating func advance(to now: Duration, images: Set<WireID>, isLive: (NodeName) -> Bool) -> Set<WireID> {
        let staying: Set<NodeName> = countDepartures(now: now, isLive: isLive)
        var interrupted: Set<WireID> = []
        for (image, all) in copies {
            if all.contains(where: { $0.isInUse && !staying.contains($0.node) }) { interrupted.insert(image) }
            let left: [Copy] = all.filter { staying.contains($0.node) && now < $0.offeredAt + lifetime }
            copies[image] = images.contains(image) && !left.isEmpty ? left : nil
        }
        return interrupted
    }

    /// Returns the live members.
    private mutating func countDepartures(now: Duration, isLive: (NodeName) -> Bool) -> Set<NodeName> {
        for (name, member) in members {
            guard let departure = member.departure else { continue }
            if isLive(name) {
                for witness in departure.witnesses { members[witness]?.outlasted -= 1 }
                members[name]?.departure = nil
            } else if now >= departure.time + lifetime {
                members[name] = nil
            }
        }
        let before: [NodeName: Member] = members.filter { $0.value.departure == nil }
        let staying = Set(before.keys.filter(isLive))
        for (name, old) in before {
            var member: Member = old
            if staying.contains(name) {
                if !member.isStable { member.peak = max(member.peak, before.count) }
                member.outlasted += before.count - staying.count
            } else {
                member.departure = (now, staying)
            }
            members[name] = member
        }
        return staying
    }

    /// Sets an image's supply and use.
    package func annotate(_ image: inout RetainedImage, holders: Set<NodeName>) {
        let all: [Copy] = copies[image.id] ?? []
        let whole: [NodeName] = all.filter(\.isWhole).map(\.node)
        let stable: [NodeName] = whole.filter { members[$0]?.isStable == true }
        // One member's word lowers the rank only of its own images.
        let stays: Bool =
            whole.contains(where: holders.contains) || stable.count > 1
            || stable.contains { RetainedImage.member(named: $0) == image.member }
        image.supply = stays ? .stable : !whole.isEmpty ? .whole : all.isEmpty ? .absent : .part
        image.isInUse = all.contains(where: \.isInUse)
    }
}
