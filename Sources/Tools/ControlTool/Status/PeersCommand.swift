import ArgumentParser
import ControlAPI
import Glibc

struct PeersCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "peers",
        abstract: "List the nodes of the cluster, and say why any are missing or not used.",
        discussion: """
            EXAMPLES:
              chunkctl peers
              chunkctl peers --watch
              chunkctl peers -o json | jq -r '.peers[] | select(.state == "alive") | .name'

            RECEIVED and SENT are image bytes since chunkd started. \
            SCORE is 1 for a peer that performs as expected or better, 0 for one that is not used. -o json adds the \
            expected certificate identity, throughput, requests and failures.

            Problems with seeds, certificates and other nodes follow the table, each with its fix.
            """)

    @Flag(help: "Refresh every two seconds until interrupted.")
    var watch = false

    @OptionGroup var common: CommonOptions

    func run() async throws {
        let client = try common.client()
        try await Console.show(again: watch, as: common.output, client.peers) { PeersText.text($0) }
    }
}

/// The output of `chunkctl peers` for people.
enum PeersText {
    static func text(_ reply: PeersReply) -> String {
        guard reply.enabled else {
            return "no peers: chunkd has no certificate (cluster.certFile, docs/operate/peers.md)"
        }
        let version: String? = reply.peers.first { $0.state == "self" }?.version
        let rows = reply.peers.map { peer in
            [
                peer.name, peer.state, peer.zone.isEmpty ? "-" : peer.zone, peer.address, peer.version,
                peer.roundTripSeconds.map(Table.seconds) ?? "-", Table.bytes(peer.receivedBytes),
                Table.bytes(peer.sentBytes),
                peer.score.map(Table.ratio) ?? "-", peer.commit ?? "-", note(peer, ownVersion: version),
            ]
        }
        let table: String = Table.render(
            header: [
                "NODE", "STATE", "ZONE", "ADDRESS", "VERSION", "RTT", "RECEIVED", "SENT", "SCORE", "COMMIT", "NOTE",
            ],
            rows: rows, right: [5, 6, 7, 8])
        return ([table] + paragraphs(reply.problems)).joined(separator: "\n\n")
    }

    /// One paragraph for the problems that have the same fix.
    private static func paragraphs(_ problems: [ClusterProblem]) -> [String] {
        var seen: Set<String> = []
        return problems.map(\.advice).filter { seen.insert($0).inserted }.map { advice in
            let rows: [[String]] = problems.filter { $0.advice == advice }.map {
                [$0.status == .ok ? "note" : $0.status.rawValue, $0.found]
            }
            return Table.render(header: [], rows: rows + [["", "What to do: " + advice]])
        }
    }

    private static func note(_ peer: PeerSummary, ownVersion: String?) -> String {
        if let problem: String = peer.problem, problem != "quarantined", problem != "backing_off" { return problem }
        if let reason = peer.quarantine {
            return "quarantined: \(reason), \(peer.quarantineSeconds.map(Table.seconds) ?? "-") left"
        }
        if let backOff = peer.backOffSeconds {
            return "\(peer.failures) failures, backing off for \(Table.seconds(backOff))"
        }
        return ownVersion == nil || peer.version == ownVersion ? "" : "version differs"
    }
}
