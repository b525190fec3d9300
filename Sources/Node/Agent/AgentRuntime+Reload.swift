import Fetching
import Images
import Mirror
import RegistryClient
import Settings

extension AgentRuntime {
    /// Applies the settings that a reload can change (`SettingsTable`). All others stay as they were at the start.
    /// `old` holds the settings in force until now.
    package func reload(_ configuration: Configuration, from old: AgentSettings) async {
        let settings = configuration.settings
        registry.reconfigure(configuration.registry)
        mirror?.reconfigure(configuration.registry)
        pipeline.post(.hydrationRate(settings.hydrate.rateBytesPerSecond))
        await images.take(settings)
        await service.takeLimits(of: settings, changedFrom: old)
    }
}
