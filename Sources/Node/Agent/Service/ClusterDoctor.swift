import ControlAPI

/// The doctor's checks of the cluster. They are derived from the answer to `chunkctl peers`, so the two always agree.
enum ClusterDoctor {
    /// Limit of versions that are named.
    private static let maxVersions: Int = 8
    /// The same for images.
    private static let maxImages: Int = 16

    /// `denied` is the number of names on the deny list; nil without a list.
    static func checks(_ reply: PeersReply, denied: Int?) -> [DoctorCheck] {
        var checks: [DoctorCheck] = [DoctorCheck(name: "certificate", status: .ok, found: "valid, for \(reply.node)")]
        if let denied { checks.append(DoctorCheck(name: "deny list", status: .ok, found: "loaded, names: \(denied)")) }
        checks.append(DoctorCheck(name: "peers", status: .ok, found: summary(reply.peers)))
        let problems: [ClusterProblem] = reply.problems
        var seen: Set<String> = []
        // The first problem of a check is its worst.
        for first in problems where seen.insert(first.check).inserted {
            let group: [ClusterProblem] = problems.filter { $0.check == first.check }
            let advice: [String] = [first.advice] + group.map(\.advice).filter { $0 != first.advice }
            checks.removeAll { $0.name == first.check }
            checks.append(
                DoctorCheck(
                    name: first.check, status: first.status, found: group.map(\.found).joined(separator: "; "),
                    advice: first.status == .ok ? "" : advice.joined(separator: "; ")))
        }
        return checks
    }

    static let certifyHolder: String =
        "on hosts, renew each holder's certificate with --holder: chunkctl cluster init, cluster invite and join, or pki issue --force"

    static let trustHolders: String =
        "set cluster.trustHolders on all nodes (the chart's retain.trustHolders), or give the holders their own credentials"

    /// Nil if holders may keep all images.
    static func retentionCheck(unauthorized images: [String], areHoldersCertified: Bool) -> DoctorCheck? {
        if images.isEmpty { return nil }
        let more: String = images.count > maxImages ? " and \(images.count - maxImages) more" : ""
        return DoctorCheck(
            name: "retention", status: .warn,
            found: "private images are not retained: " + images.prefix(maxImages).joined(separator: ", ") + more,
            advice: areHoldersCertified ? trustHolders : certifyHolder)
    }

    /// For a node with a retention budget.
    static func holderCheck(areHoldersCertified: Bool, isAdmitted: Bool) -> DoctorCheck {
        guard isAdmitted else {
            return DoctorCheck(
                name: "holder", status: .warn,
                found: "cluster.retain is unused, since only other holders are certified",
                advice: certifyHolder)
        }
        let found: String =
            areHoldersCertified ? "certified for private images" : "public images only: not certified with --holder"
        return DoctorCheck(name: "holder", status: .ok, found: found)
    }

    /// For a node that both of the chart's pools select.
    static func mirrorOnlyHolder(label: String) -> DoctorCheck {
        DoctorCheck(
            name: "holder", status: .warn,
            found: "retain.nodes selects this node by \(label), but it is mirror-only and retains nothing",
            advice: "remove the node from mirror.nodes, or select other nodes with retain.nodes")
    }

    private static func summary(_ members: [PeerSummary]) -> String {
        let live: [PeerSummary] = members.filter { $0.state != "dead" && $0.state != "left" }
        guard live.count > 1 else { return "this is the only node" }
        let versions: [String] = Set(live.map(\.version)).sorted()
        let mixed: String = ", with mixed versions: " + versions.prefix(maxVersions).joined(separator: ", ")
        return "\(live.count) nodes in the cluster" + (versions.count > 1 ? mixed : "")
    }
}
