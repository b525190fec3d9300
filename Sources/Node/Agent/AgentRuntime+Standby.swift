import ChunkCore
import Concurrency
import ControlAPI
import Eviction
import Fetching
import Glibc
import ImageState
import Images
import LinuxSystem
import Settings

// The agent's part in docs/internals/formats/node.md, "The standby agent".
extension AgentRuntime {
    /// It changes the environment, so call it before the first thread starts.
    static func standbyConfiguration(_ original: SettingsLoader) throws(SettingsError) -> Configuration {
        let root: String = "/tmp"
        let saved = StandbySettings.restore(from: try original.load().runDirectory, to: root)
        for (name, value) in saved.variables { setenv(name, value, 1) }
        let loader = SettingsLoader(file: original.file, environment: Environment.all)
        let settings: AgentSettings = StandbySettings.adapting(try loader.load(), to: root)
        return Configuration(
            settings: settings,
            registry: try settings.registryConfiguration(userAgent: "chunkd/\(chunkdVersion)", keeping: nil))
    }

    /// In the pod. It repeats, since the kubelet updates mounted Secrets.
    func keepSaving(_ settings: AgentSettings) async {
        repeat {
            await disk.run {
                _ = tolerating("cannot save the settings for the standby agent") {
                    try StandbySettings(settings, environment: Environment.all).save(in: settings.runDirectory)
                }
            }
        } while (try? await Task.sleep(for: .seconds(60))) != nil
    }

    /// In the standby agent, whose credentials nothing renews.
    func keepCompletingImages() async {
        while (try? await Task.sleep(for: .seconds(15))) != nil {
            await tolerating("cannot complete the mounted images") { try await completeMountedImages() }
        }
    }

    /// Fetches the rest of the layers that the gate has. A prefetch would also download those that containerd has unpacked.
    private func completeMountedImages() async throws {
        try await images.sync.waitUntilSynced()
        let incomplete = try await gate.list().filter { $0.mounted && $0.residentCount < $0.chunkCount }
        guard !incomplete.isEmpty else { return }
        let missing: UInt64 = incomplete.flatMap(\.blobs).reduce(0) {
            $0 + $1.rawSize - min($1.rawSize, $1.residentBytes)
        }
        await images.space.prepare(for: missing, isPreheat: false)
        let keys = await images.table.keys(of: incomplete.map(\.manifest))
        let outcome = await images.dependencies.fetchQueue.prefetch(keys) { _ in }
        if outcome.failed > 0 { throw AgentError(.incomplete, "\(outcome.failed) chunks are missing") }
    }
}
