import ChartPrograms
import Cluster
import Concurrency
import ControlAPI
import FetchScheduling
import Fetching
import Glibc
import ImageState
import Images
import LinuxSystem
import PeerNetwork
import Settings

/// Values that follow from the settings.
extension AgentRuntime {
    /// The address at which peers reach this node: the configured one, else the listening address, else the source
    /// address of a packet to the outside. To find the last one, a UDP socket is connected, which sends nothing.
    /// IPv4 is preferred. A configured address without a port has the listening port.
    static func advertised(_ settings: AgentSettings.Cluster) throws(AgentError) -> PeerAddress {
        let port: UInt16 = UInt16(settings.listen.port)
        if !settings.advertise.isEmpty {
            guard let address = PeerAddress(settings.advertise) ?? PeerAddress(ip: settings.advertise, port: port)
            else {
                throw AgentError(.cluster, "cluster.advertise: \"\(settings.advertise)\" is not the ip:port of a host")
            }
            return address
        }
        if let address = PeerAddress(ip: settings.listen.host, port: port) { return address }
        guard let address = OutgoingAddress.all().compactMap({ PeerAddress(ip: $0, port: port) }).first else {
            throw AgentError(.cluster, "no address found that peers could reach: set cluster.advertise")
        }
        return address
    }

    /// The chart keeps `cluster.tagFallback` in a file that the kubelet updates, so that setting it during an outage replaces
    /// no pod.
    func followTagFallback(orElse configured: Duration) async {
        guard let records = images.dependencies.records, let path = Environment.all["TAG_FALLBACK_FILE"] else { return }
        let text = await disk.run {
            tolerating("cannot read cluster.tagFallback", mayBeMissing: true) {
                String(decoding: try File(path: path, flags: O_RDONLY).contents(limit: 256), as: UTF8.self)
            }
        }
        records.fallback = text.flatMap(SettingUnits.duration) ?? configured
    }

    /// The listening address of an issuer or indexer. They advertise nothing, but are reached as a node would be.
    static func serviceAddress(_ settings: AgentSettings.Cluster) -> AgentSettings.ListenAddress {
        (try? advertised(settings)).map(settings.listen.accepting) ?? settings.listen
    }

    /// The indexer's address, and the identity with which this node calls it. Nil when the settings name no indexer.
    static func indexer(
        _ settings: AgentSettings.Indexer, _ cluster: ClusterNode?
    ) throws(AgentError) -> (address: PeerAddress, store: IdentityStore)? {
        guard let address = settings.address else { return nil }
        guard let cluster else {
            throw AgentError(
                .cluster, "indexer.address: the indexer identifies nodes by their certificates: set cluster.certFile")
        }
        return (PeerAddress(configuredHost: address.host, port: address.port), cluster.store)
    }
}

extension FetchEngine.Settings {
    init(_ settings: AgentSettings) {
        self.init()
        limits.deadline = settings.fetch.deadline
        limits.outage = OutageLimit.outage(settings, hungTaskPanic: OutageLimit.hungTaskPanic())
        limits.expectsSuccessor = PodEnvironment().isStandby
        // Half of the requests are for readers, which come first. Background fetches start with up to three.
        limits.demandRanges = max(1, settings.fetch.parallel / 2)
        limits.speculativeRanges = max(1, min(3, settings.fetch.parallel / 4))
        limits.maxRanges = AgentSettings.Fetch.maxRequests
        if !settings.fetch.isParallelAutomatic { limits.maxRegistryRanges = max(1, settings.fetch.parallel / 4) }
        slots = SlotPool.Limits(memory: AgentSettings.Fetch.memoryBytes, processors: Processors.usable)
        hydrationRate = settings.hydrate.rateBytesPerSecond
        usesIdleDisk = settings.hydrate.isRateAutomatic
        stateDirectory = settings.stateDirectory + "/agent"
        guard settings.readAheadWindowMaxBytes > 0 else { return }
        var ahead: ReadAheadDetector.Limits = ReadAheadDetector.Limits()
        ahead.isAdaptive = settings.isReadAheadAdaptive
        ahead.maxWindowBytes = Int(clamping: settings.readAheadWindowMaxBytes)
        if !settings.isReadAheadWindowAutomatic {
            ahead.maxDistantWindowBytes = ahead.maxWindowBytes
            ahead.maxAroundBytes = min(ahead.maxAroundBytes, ahead.maxWindowBytes)
        }
        readAhead = ahead
    }
}
