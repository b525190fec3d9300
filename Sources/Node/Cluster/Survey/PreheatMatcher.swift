import ChunkCore
import ControlAPI
import Gossip

/// Matches the nameless preheat entries of reports with this node's list: by image where that is known, and otherwise
/// by position in a list of the same length.
struct PreheatMatcher {
    private typealias Slot = ClusterTally.PreheatSlot

    /// Limit of entries that only other nodes have.
    private static let maxForeign: Int = 1024

    let result: SurveyResult
    /// The known names of each image.
    let references: [WireID: [String]]

    func rows(where isWanted: (String?) -> Bool) -> [ClusterPreheat] {
        var foreign: Set<Slot> = Set(result.tally.preheat.keys)
        let limit: Int = SurveyResult.maxRows / max(1, result.entries.count { isWanted($0.reference) })
        var rows: [ClusterPreheat] = []
        for (position, entry) in result.entries.enumerated() {
            let matches: [(slot: Slot, isVerified: Bool)] = slots(matching: entry.reference, at: position)
            foreign.subtract(matches.map(\.slot))
            guard isWanted(entry.reference) else { continue }
            var nodes: [PreheatProgress?] = result.tally.nodes.map { PreheatProgress(node: $0.name, state: "outdated") }
            for (slot, isVerified) in matches {
                for node in result.tally.preheat[slot] ?? [] {
                    nodes[Int(node.node)] = progress(node, isVerified: isVerified)
                }
            }
            nodes[0]?.reason = entry.error
            var row: ClusterPreheat = Self.row(entry.reference, nodes.compactMap { $0 }, limit: limit)
            row.listed = true
            rows.append(row)
        }
        let groups: [String: [Slot]] = Dictionary(grouping: foreign) { $0.image?.hex ?? "\($0.position)" }
        for (_, slots) in groups.sorted(by: { $0.key < $1.key }).prefix(Self.maxForeign) {
            let reference: String? = slots[0].image.flatMap { references[$0]?.first }
            let nodes: [PreheatProgress] = slots.flatMap { result.tally.preheat[$0] ?? [] }.compactMap { progress($0) }
            guard isWanted(reference), !nodes.isEmpty else { continue }
            rows.append(Self.row(reference, nodes, limit: SurveyResult.maxRows / groups.count))
        }
        return rows
    }

    /// If several slots of one node match, the last applies.
    private func slots(matching reference: String, at position: Int) -> [(slot: Slot, isVerified: Bool)] {
        var elsewhere: [(slot: Slot, isVerified: Bool)] = []
        var aligned: [(slot: Slot, isVerified: Bool)] = []
        for slot in result.tally.preheat.keys {
            let names: [String] = slot.image.flatMap { references[$0] } ?? []
            guard slot.position == position, slot.listLength == result.entries.count else {
                if names.contains(reference) { elsewhere.append((slot, true)) }
                continue
            }
            let isOwn: Bool = result.tally.preheat[slot]?.first?.node == 0
            if slot.image == nil || isOwn || names.contains(reference) {
                aligned.append((slot, true))
            } else if names.isEmpty {
                switch result.lookups[reference] {
                // The node has another image at this position.
                case .found: break
                // Without access to the image, the position is all that this node can ever know.
                case .unauthorized: aligned.append((slot, true))
                case .failed, nil: aligned.append((slot, false))
                }
            }
        }
        return elsewhere + aligned
    }

    /// Nil if the node is not selected.
    private func progress(_ node: ClusterTally.PreheatNode, isVerified: Bool = true) -> PreheatProgress? {
        guard node.state != .notSelected else { return nil }
        var row: PreheatProgress = PreheatProgress(
            node: result.tally.nodes[Int(node.node)].name,
            state: node.state == .ready && !isVerified ? "unverified" : "\(node.state)")
        (row.residentBytes, row.rawBytes) = (node.doneBytes, node.totalBytes)
        return row
    }

    private static func row(_ reference: String?, _ nodes: [PreheatProgress], limit: Int) -> ClusterPreheat {
        func order(_ node: PreheatProgress) -> (Int, String) {
            (node.state == "failed" ? 0 : node.state == "ready" ? 2 : 1, node.node)
        }
        func fraction(_ node: PreheatProgress) -> Double {
            node.state == "ready" ? 1 : Double(node.residentBytes) / Double(max(1, node.rawBytes))
        }
        var row: ClusterPreheat = ClusterPreheat(reference: reference)
        row.nodeCount = nodes.count
        row.completeCount = nodes.count { $0.state == "ready" }
        row.failedCount = nodes.count { $0.state == "failed" }
        row.progress = nodes.map(fraction).reduce(0, +) / Double(max(1, nodes.count))
        row.nodes = Array(nodes.sorted { order($0) < order($1) }.prefix(limit))
        return row
    }
}
