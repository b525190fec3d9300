import Concurrency
import Fetching
import ImageState
import Images
import LayerPulls
import RegistryClient
import Settings

extension SourceTable {
    /// All sources of chunks that the configuration names. A new kind is added to `stores`, and nowhere else.
    init(
        _ configuration: AgentRuntime.Configuration, registry: RegistryClient, peers: (any PeerFetcher)?,
        layers: KnownLayers, work: WorkQueue, auditor: IndexAuditor
    ) throws {
        let stores: [any NamedChunkSource] = try StoreSource.all(
            configuration.settings.fetch.stores, configuration.registry)
        self.init(
            registries: LayerSource(RegistrySource(registry), layers: layers, work: work, auditor: auditor),
            stores: stores.map { ($0.name, LayerSource($0, layers: layers, work: work)) }, peers: peers)
    }
}
