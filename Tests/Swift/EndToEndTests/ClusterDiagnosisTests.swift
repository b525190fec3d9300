import ControlAPI
import TestSupport
import Testing

extension EndToEnd {
    @Suite("What peers and doctor say about a cluster")
    struct ClusterDiagnosis {
        @Test("a healthy cluster has no findings, each fault is named with its fix, and fixing it clears it")
        func faults() throws {
            let cluster = try Cluster(nodes: 5)
            try healthy(cluster)

            // The faults are independent, so they are all injected at once.
            try cluster.replace(1, "denied", with: "node-5\n")
            try cluster.replace(2, "denied", with: "spiffe://demo.local/chunkd/node/node-5\n")
            try cluster.move(2, to: 42)
            let key = cluster.path(5, "tls/node-5.key")
            try Command.run("sh", "-c", "cp -p \(key) \(key).new && chown root \(key).new && mv \(key).new \(key)")
            let other = try cluster.makeAuthority("other")
            try cluster.replace(3, "ca.crt", with: cluster.bundle(other))
            try cluster.issue(3, by: other, days: 30)
            try cluster.set(3, "seeds", to: "[10.77.0.11, 10.77.0.99]")
            try cluster.issue(4, validIn: -9000 ... -3600)
            try cluster.scenario("restart", "3,4")

            try cluster.expect(3, "other_ca", .warn, "seed 10.77.0.11:4710", fix: "cluster.caFile")
            try cluster.expect(3, "seed_unreachable", .warn, "seed 10.77.0.99:4710", fix: "cluster.seeds")
            try cluster.expect(3, "no_peers", .warn, "other_ca", fix: "cluster.caFile")
            try cluster.expect(4, "own_certificate_invalid", .fail, "was valid until", fix: "renew")
            try cluster.expect(4, "rejects_this_node", .warn, "seed 10.77.0.11:4710", fix: "chunkctl peers")
            try cluster.expect(1, "certificate_expired", .warn, "node-4", fix: "renew")
            try cluster.expect(1, "denied", .ok, "node-5", fix: "cluster.denyFile")
            #expect(try cluster.peer(5, of: 1)?.problem == "denied")
            #expect(try cluster.checks(1).allSatisfy { $0.status != .fail }, "other nodes' faults fail the doctor")
            try cluster.expect(2, "deny_list_not_loaded", .fail, "line 1", fix: "one node name per line")
            try cluster.expect(5, "certificate_not_loaded", .fail, key, fix: "chown")
            let hasMoved = try Wait.until(.seconds(60)) {
                let peer = try cluster.peer(2, of: 1)
                return peer?.address == "10.77.0.42:4710" && peer?.state == "alive"
            }
            #expect(hasMoved, "node 1 does not learn the new address of node 2")

            for node in 1...2 { try cluster.replace(node, "denied", with: "") }
            try Command.run("chown", "chunkd", key)
            try cluster.move(4, to: 44)
            try cluster.expect(4, "address_lost", .fail, "10.77.0.14:4710", fix: "cluster.listen")
            for (node, reason) in [(1, "denied"), (2, "deny_list_not_loaded"), (5, "certificate_not_loaded")] {
                let isFixed = try Wait.until(.seconds(60)) {
                    try !cluster.problems(node).contains { $0.reason == reason }
                }
                #expect(isFixed, "node \(node) still reports \(reason)")
            }
        }

        /// Restarts node 2 so that it chooses its own address, and probes the port of node 1.
        private func healthy(_ cluster: Cluster) throws {
            try cluster.exec(2, "--", "ip", "route", "add", "default", "dev", "eth0")
            try cluster.set(2, "listen", to: "0.0.0.0:4710")
            try cluster.scenario("restart", "2")
            let probes = "for s in http https; do curl -sk --noproxy '*' -m 5 $s://10.77.0.11:4710/[1-3]; done; true"
            try cluster.exec(3, "--", "sh", "-c", probes)
            #expect(try cluster.metric(1, "chunkd_peer_refusals_total") > 0)
            #expect(try cluster.checks(1).allSatisfy { $0.status != .fail })
            let isQuiet = try Wait.until(.seconds(30)) {
                try cluster.seeEachOther([1, 2]) && cluster.problems(1).isEmpty && cluster.problems(2).isEmpty
            }
            #expect(isQuiet, "a healthy cluster has findings")
        }
    }
}

extension Cluster {
    fileprivate func problems(_ node: Int) throws -> [ClusterProblem] { try peers(node).problems }

    /// The doctor's checks of the cluster. The others depend on the machine.
    fileprivate func checks(_ node: Int) throws -> [DoctorCheck] {
        let reply: DoctorReply = try decoded(try findings(node, "doctor", "-o", "json"))
        return reply.checks.filter { $0.name.hasPrefix("peer") || ["certificate", "deny list"].contains($0.name) }
    }

    /// Waits until `peers`, in both formats, and `doctor` report a problem.
    fileprivate func expect(
        _ node: Int, _ reason: String, _ status: DoctorCheck.Status, _ subject: String, fix: String
    ) throws {
        let isReported = try Wait.until(.seconds(60)) {
            guard let problem = try problems(node).first(where: { $0.reason == reason && $0.found.contains(subject) }),
                let check = try checks(node).first(where: { $0.name == problem.check })
            else { return false }
            let text = try exec(node, "peers")
            return check.status == status && check.found.contains(subject)
                && (status == .ok || check.advice.contains(fix)) && text.contains(subject) && text.contains(fix)
        }
        let seen = isReported ? "" : try exec(node, "peers") + findings(node, "doctor")
        try #require(isReported, "node \(node) does not report \(reason):\n\(seen)")
    }

    /// Changes a key of the `cluster` section, for the next start.
    fileprivate func set(_ node: Int, _ key: String, to value: String) throws {
        try Command.run("sed", "-i", "s/^  \(key): .*/  \(key): \(value)/", path(node, "config.yaml"))
    }

    fileprivate func move(_ node: Int, to host: Int) throws {
        try exec(
            node, "--", "sh", "-ec",
            "ip -4 addr flush dev eth0; ip addr add 10.77.0.\(host)/24 dev eth0; ip route replace default dev eth0")
    }
}
