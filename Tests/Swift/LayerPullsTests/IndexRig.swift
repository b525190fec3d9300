import AgentTelemetry
import Catalogue
import Concurrency
import Downloads
import Fetching
import ImageState
import LayerPulls
import LinuxSystem
import Logging
import RegistryClient
import TestSupport

/// A node without chunkgate and without peers.
struct IndexRig {
    let node: ImageDependencies
    let puller: LayerPuller
    let spools: SpoolTable
    private let directory: TemporaryDirectory

    /// - Parameter host: a registry that speaks plain HTTP.
    init(registry host: String = "registry.test", optionalWork: OptionalWork = OptionalWork()) throws {
        directory = try TemporaryDirectory(prefix: "chunkd-indexes")
        let logger = Logger(label: "test") { _ in SwiftLogNoOpLogHandler() }
        let work = try WorkQueue("test", threads: 1)
        let gate = try GateClient(
            path: directory.path + "/gate.sock", arena: try Arena(slotSize: 4096, slotCount: 1),
            fetchQueue: FetchEventQueue(), logger: logger)
        node = ImageDependencies(
            registry: RegistryClient(
                configuration: RegistryConfiguration(hosts: [host: HostConfiguration(usesPlainHTTP: true)])),
            gate: gate, fetchQueue: FetchEventQueue(optionalWork: optionalWork),
            catalogue: try Catalogue(path: directory.path + "/catalogue"),
            content: try ContentStore(directory: directory.path + "/content"), disk: work, metrics: AgentMetrics(),
            logger: logger, cluster: nil)
        puller = LayerPuller(
            registry: node.registry, gate: gate, layers: KnownLayers(gate: gate, content: node.content, disk: work),
            work: work, metrics: node.metrics)
        spools = SpoolTable(cluster: nil, budget: SpaceBudget(directory: directory.path), keepsAll: true)
    }
}
