import ControlAPI
import Gossip

/// Other running nodes that have this node's name. It influences no decision. A value: time is an argument.
struct NameConflicts {
    private struct Sighting {
        var record: NodeRecord
        var last: Duration
        var count: Int = 0
        var isConfirmed: Bool = false
    }

    /// Two nodes with one name keep replacing each other's record at the members. The last records of an earlier
    /// process, which are newer than ours if the clock went back, come once or twice.
    static let conflictsToConfirm: Int = 3
    /// A replaced record is noticed by anti-entropy at the latest, which runs every 30 s on each of the two nodes.
    static let retention: Duration = .seconds(120)
    static let limit: Int = 8

    /// By boot.
    private var sightings: [UInt64: Sighting] = [:]

    /// Notes another process's record of this node's name. `isDirect`: that process sent it itself. Returns true when
    /// this first confirms that the process is running.
    mutating func note(_ record: NodeRecord, isDirect: Bool, now: Duration) -> Bool {
        sightings = sightings.filter { now - $0.value.last < Self.retention }
        guard !record.hasLeft else {
            sightings[record.boot] = nil
            return false
        }
        guard sightings[record.boot] != nil || sightings.count < Self.limit else { return false }
        var sighting: Sighting = sightings[record.boot] ?? Sighting(record: record, last: now)
        let wasConfirmed: Bool = sighting.isConfirmed
        if sighting.count == 0 || record.incarnation > sighting.record.incarnation { sighting.count += 1 }
        (sighting.record, sighting.last) = (record, now)
        sighting.isConfirmed = wasConfirmed || isDirect || sighting.count >= Self.conflictsToConfirm
        sightings[record.boot] = sighting
        return sighting.isConfirmed && !wasConfirmed
    }

    func problem(now: Duration) -> ClusterProblem? {
        let records: [NodeRecord] = sightings.values.filter { $0.isConfirmed && now - $0.last < Self.retention }
            .map(\.record)
        guard let name = records.first?.name else { return nil }
        let addresses: [String] = Set(records.map(\.address)).sorted()
        return ClusterProblem(
            reason: "duplicate_name", check: "node name", status: .warn, address: addresses.first,
            found: "another node at \(addresses.joined(separator: ", ")) has the same name as this one, \(name)",
            advice: "issue a certificate with another name to one of them (chunkctl cluster invite), and restart its "
                + "chunkd; a cloned host has the certificate of its original")
    }

    /// Members call only one of two nodes with the same name. The other looks unreachable, though its network is fine.
    static func causes(name: ClusterProblem?, network: ClusterProblem?) -> [ClusterProblem] {
        [name, name != nil && network?.reason == "not_reachable" ? nil : network].compactMap { $0 }
    }
}
