import ChunkCore
import ControlAPI
import FetchScheduling
import Gossip
import LinuxSystem
import PeerNetwork

/// Explains why other nodes are missing or not used, from a snapshot of this node's state. Pure.
struct PeerDiagnosis {
    /// All members but this node.
    let members: [Member]
    let selector: PeerSelector
    let contacts: ContactLog
    let denied: Set<NodeName>
    let now: Duration
    let unixSeconds: Double
    /// The address that this node advertises, without its port.
    var ownHost: String?

    /// Limit of listed problems with the same reason.
    static let maxPerReason: Int = 8
    /// Shorter back-offs are routine.
    private static let longBackOff: Duration = .seconds(30)

    private var isAlone: Bool { !members.contains(where: \.isLive) }

    /// Problems of the nodes that this node calls, and then of those that call it.
    func all() -> [ClusterProblem] {
        let called: [ClusterProblem] = outgoing()
        return called + clients(except: called)
    }

    /// Nil if this node has peers, or no reason to expect any. Clients do not count, since anyone can connect.
    func isolation() -> ClusterProblem? {
        guard isAlone, let cause: ClusterProblem = Self.abridged(outgoing()).first(where: { $0.status != .ok }) else {
            return nil
        }
        return ClusterProblem(
            reason: "no_peers", check: "peers", status: .warn,
            found: "this node has no peers (\(cause.reason)), so it downloads everything from registries",
            advice: cause.advice)
    }

    /// Groups problems by reason, and replaces the end of a long group with a count.
    static func abridged(_ problems: [ClusterProblem]) -> [ClusterProblem] {
        let groups: [String: [ClusterProblem]] = Dictionary(grouping: problems, by: \.reason)
        return PeerFault.allCases.flatMap { fault -> [ClusterProblem] in
            let all: [ClusterProblem] = groups[fault.rawValue] ?? []
            let group: [ClusterProblem] = all.filter { $0.status != .ok } + all.filter { $0.status == .ok }
            guard group.count > maxPerReason else { return group }
            var rest: ClusterProblem = group[maxPerReason]
            (rest.node, rest.address, rest.found) = (nil, nil, "and \(group.count - maxPerReason) more")
            return group.prefix(maxPerReason) + [rest]
        }
    }

    private func outgoing() -> [ClusterProblem] { members.compactMap(problem(of:)) + seeds() }

    private func time(_ moment: Duration) -> String {
        UTCTime.text(unixSeconds: unixSeconds + (moment - now) / .seconds(1))
    }

    private func problem(of member: Member) -> ClusterProblem? {
        let record: NodeRecord = member.record
        func report(_ fault: PeerFault, _ detail: String = "") -> ClusterProblem {
            fault.problem(
                "\(record.name) at \(record.address)", detail: detail, node: record.name.text, address: record.address)
        }
        if denied.contains(record.name) { return report(.denied) }
        guard member.state != .left else { return nil }
        let status: PeerSelector.Status? = selector.status(of: record.name, now: now)
        if status?.dropsLargePackets == true { return report(.largePacketsDropped) }
        if let streak: ContactLog.Streak = contacts.outgoing[record.address], streak.boot == record.boot,
            streak.isConfirmed, streak.fault != .denied, member.state == .dead || streak.isRecent(now)
        {
            return report(streak.fault, streak.detail)
        }
        if member.state == .dead { return report(.unreachable, "since \(time(member.since))") }
        guard let status else { return nil }
        if let left: Duration = status.quarantine { return report(.quarantined, "until \(time(now + left))") }
        guard let left: Duration = status.backOff else {
            guard let rate: Double = status.outrunRate, let moment: Duration = status.outrunAt else { return nil }
            return report(.slowLink, "at \(time(moment)), \(max(1, Int((rate * 8e-6).rounded()))) Mbit/s")
        }
        var problem: ClusterProblem = report(.backingOff, "until \(time(now + left))")
        if left < Self.longBackOff { problem.status = .ok }
        return problem
    }

    private func seeds() -> [ClusterProblem] {
        var problems: [ClusterProblem] = contacts.seedProblems.map { problem in
            problem.reason == .file
                ? PeerFault.seedsFile.problem("cluster.seedsFile", detail: problem.detail)
                : PeerFault.seedUnresolved.problem("seed \(problem.detail)")
        }
        var seen: Set<String> = Set(members.filter { $0.state != .left }.map(\.record.address))
        let restarting: Set<String> = Set(
            members.filter { $0.state == .left && now - $0.since < selector.limits.restartTime }.map(\.record.address))
        let isAlone: Bool = self.isAlone
        for (name, address) in contacts.seeds.origins {
            guard let streak: ContactLog.Streak = contacts.outgoing[address], streak.isConfirmed else { continue }
            // A member resolves names rarely, so their addresses may be those of replaced pods.
            let mayBeStale: Bool = name != nil && !isAlone
            if streak.fault.mayBeTransient, mayBeStale || restarting.contains(address) { continue }
            guard seen.insert(address).inserted else { continue }
            let fault: PeerFault = streak.fault == .unreachable ? .seedUnreachable : streak.fault
            let subject: String = name.map { "seed \($0) at \(address)" } ?? "seed \(address)"
            problems.append(fault.problem(subject, detail: streak.detail, address: address))
        }
        return problems
    }

    /// Hosts whose handshakes keep failing, unless they have joined since or are already explained.
    private func clients(except explained: [ClusterProblem]) -> [ClusterProblem] {
        let refused: [String: ContactLog.Streak] = contacts.incoming.filter { $1.isRepeated && $1.isRecent(now) }
        guard !refused.isEmpty else { return [] }
        let known: [String] =
            members.filter(\.isLive).map(\.record.address)
            + explained.filter { $0.reason != PeerFault.unreachable.rawValue }.compactMap(\.address)
        let hosts: Set<String> = Set(known.compactMap { PeerAddress($0)?.host })
        // This node rejects its own certificate when it calls a member that advertises the same address.
        return refused.filter { !hosts.contains($0.key) && $0.key != ownHost }.sorted { $0.key < $1.key }.map {
            host, streak in
            streak.fault.problem("a client at \(host)", detail: streak.detail, address: host)
        }
    }
}

extension Member {
    fileprivate var isLive: Bool { state == .alive || state == .suspect }
}
