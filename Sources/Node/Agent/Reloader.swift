import Concurrency
import Logging
import Settings
import Telemetry

/// Reads the configuration again, and applies the settings that can change while chunkd runs. A configuration with an
/// error changes nothing.
struct Reloader: Sendable {
    let runtime: AgentRuntime
    /// The configuration at the start. It stays in force for all settings that need a restart.
    let started: AgentRuntime.Configuration
    let loader: SettingsLoader
    let log: Log

    /// Reads the configuration once per request, one request after the other.
    func run(_ requests: AsyncStream<Void>) async {
        warn(about: started.settings)
        var inForce = started
        for await _ in requests { inForce = await reload(inForce) }
    }

    /// Returns the configuration that is in force from now on.
    private func reload(_ old: AgentRuntime.Configuration) async -> AgentRuntime.Configuration {
        let logger = log.logger("chunkd")
        let new: AgentRuntime.Configuration
        do throws(SettingsError) {
            new = try await runtime.disk.run { [loader] () throws(SettingsError) in
                try AgentRuntime.Configuration(loader, keeping: old.registry)
            }
        } catch {
            logger.error(
                "the configuration is invalid: keeping the current settings", metadata: ["error": "\(error)"])
            return old
        }
        log.set(level: new.settings.logLevel.level)
        warn(about: new.settings)
        await runtime.reload(new, from: old.settings)
        let changed = SettingsTable.changes(old.settings, new.settings, reloaded: true)
        logger.notice(
            "configuration reloaded",
            metadata: ["changed": "\(changed.isEmpty ? "-" : changed.joined(separator: ", "))"])
        let left = SettingsTable.changes(started.settings, new.settings, reloaded: false)
        if !left.isEmpty {
            logger.warning(
                "some settings take effect only after a restart",
                metadata: [
                    "settings": "\(left.joined(separator: ", "))",
                    "restart": "\(Self.programs(left, started.settings, new.settings))",
                ])
        }
        return new
    }

    private func warn(about settings: AgentSettings) {
        for warning in settings.warnings {
            log.logger("chunkd").warning("configuration warning", metadata: ["detail": "\(warning)"])
        }
    }

    /// The programs that use the changed settings.
    private static func programs(_ keys: [String], _ old: AgentSettings, _ new: AgentSettings) -> String {
        // chunkd derives its own deadline from the gate's.
        let isOwn = keys.contains { $0 == "gate.deadline" || !($0.hasPrefix("gate.") || $0.hasPrefix("snapshotter.")) }
        let changed = [
            ("chunkd", isOwn), ("chunkgate", old.gateArguments != new.gateArguments),
            ("chunksnap", old.snapshotterArguments != new.snapshotterArguments),
        ]
        return changed.filter(\.1).map(\.0).joined(separator: ", ")
    }
}
