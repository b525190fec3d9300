import Buckets
import Concurrency
import Fetching
import Glibc
import Integrity
import LinuxSystem
import Logging
import Settings

extension BucketOrigin {
    /// The gate's list of trusted indexers: the installer's copy in the chart's pod, and the file itself on a host.
    private static let authorityFiles: [String] = ["/etc/chunkd/node/indexers.pem", "/etc/chunkd/indexers.pem"]

    static func forAgent(
        _ settings: AgentSettings, indexer: IndexerHTTP?, work: WorkQueue, fetchQueue: FetchEventQueue, logger: Logger
    ) -> BucketOrigin {
        let paths: [String] = settings.indexer.caFile.isEmpty ? authorityFiles : [settings.indexer.caFile]
        let link: ObjectIndexerLink? = indexer.map { indexer in
            ObjectIndexerLink { target, body, limit in
                try await indexer.post(target, body, limit: limit, isUrgent: false)
            } authorities: {
                await work.run { AttestationAuthorities(pem: paths.lazy.compactMap(contents).first ?? []) }
            }
        }
        let configuration = Configuration(
            endpoints: settings.s3.endpoints, environment: AWSEnvironment(Environment.all),
            directory: settings.stateDirectory + "/agent/buckets")
        return BucketOrigin(configuration, indexer: link, work: work, logger: logger) {
            try await fetchQueue.pay($0, isRegistry: true)
        }
    }

    private static func contents(_ path: String) -> [UInt8]? {
        tolerating("cannot read the CAs of indexers", mayBeMissing: true) {
            try File(path: path, flags: O_RDONLY).contents(limit: 1 << 20)
        }
    }
}
