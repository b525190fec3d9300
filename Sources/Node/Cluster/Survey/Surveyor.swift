import ChunkCore
import ControlAPI
import Gossip
import LinuxSystem
import PeerNetwork
import RegistryClient
import Synchronization

/// Collects the reports of all members for the cluster view, and serves this node's own. Thread-safe.
package final class Surveyor: Sendable {
    private let cluster: ClusterNode?
    private let reporter: NodeReporter
    private let lookup: ImageLookup
    private let latest: ExpiringValue<SurveyResult> = ExpiringValue()

    /// `status` must return well within `Survey.requestTimeout`.
    package init(cluster: ClusterNode?, registry: RegistryClient, status: @escaping @Sendable () async -> LocalStatus) {
        self.cluster = cluster
        reporter = NodeReporter(cluster: cluster, status: status)
        lookup = ImageLookup(registry)
        cluster?.responder.serveReports(of: reporter)
    }

    /// Adds the current totals to this node's history.
    package func record(_ traffic: TrafficStat) { reporter.record(traffic) }

    /// - Parameter images: canonical references, or prefixes of digests or ids. Empty means all images.
    package func survey(images: [String]) async throws -> ClusterReply {
        var result: SurveyResult = try await latest.value { [self] in
            let result: SurveyResult = await collect()
            return (result, Survey.lifetime(nodes: result.tally.nodes.count + result.unanswered.count))
        }
        result.lookups = await lookup.outcomes(of: result.referencesToLookUp(for: images))
        return result.reply(for: images)
    }

    private func collect() async -> SurveyResult {
        var result: SurveyResult = SurveyResult(tally: ClusterTally(unixSeconds: UInt64(max(0, WallClock.seconds))))
        let status: LocalStatus = await reporter.status()
        result.entries = status.preheat
        let members: [Member] = cluster.map { $0.view.members(of: $0.view.snapshot) } ?? []
        result.tally.add(
            reporter.report(status, isForPeers: false), name: cluster?.own.text ?? HostSystem.nodeName,
            zone: members.first { $0.record.name == cluster?.own }?.record.zone ?? "", version: chunkdVersion)
        guard let cluster else { return result }

        let others: [Member] = members.filter { $0.record.name != cluster.own }
        let records: [NodeName: NodeRecord] = Dictionary(others.map { ($0.record.name, $0.record) }) { first, _ in first
        }
        var survey: Survey = Survey(members: others.map { ($0.record.name, $0.state) }, now: cluster.view.now)
        await withTaskGroup(of: (NodeRecord, Result<NodeReport, Survey.Failure>).self) { group in
            while true {
                for record in survey.next(now: cluster.view.now).compactMap({ records[$0] }) {
                    group.addTask { (record, await Self.ask(record, with: cluster.client)) }
                }
                switch await group.next() {
                case (let record, .success(let report))?:
                    survey.finish(record.name, failure: nil)
                    result.tally.add(report, name: record.name.text, zone: record.zone, version: record.version)
                case (let record, .failure(let failure))?: survey.finish(record.name, failure: failure)
                case nil: return
                }
            }
        }
        result.unanswered = survey.failures.sorted { $0.key < $1.key }.map { name, failure in
            UnansweredNode(
                name: name.text, zone: records[name]?.zone ?? "", version: records[name]?.version ?? "",
                reason: failure.rawValue)
        }
        return result
    }

    private static func ask(_ node: NodeRecord, with client: PeerClient) async -> Result<NodeReport, Survey.Failure> {
        guard let address = PeerAddress(node.address) else { return .failure(.unreachable) }
        return await client.report(of: PeerEndpoint(name: node.name, address: address))
    }
}
