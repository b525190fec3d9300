import ChunkCore
import Concurrency
import ControlAPI
import Glibc
import LinuxSystem
import Settings

// The agent's part in docs/internals/formats/node.md, "The standby agent".
extension AgentRuntime {
    /// It changes the environment, so call it before the first thread starts.
    static func standbyConfiguration(_ original: SettingsLoader) throws(SettingsError) -> Configuration {
        let root: String = "/tmp"
        let saved = StandbySettings.restore(from: try original.load().runDirectory, to: root)
        for (name, value) in saved.variables { setenv(name, value, 1) }
        let loader = SettingsLoader(arguments: original.arguments, environment: Environment.all)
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
            let listing: ImagesReply? = await tolerating("cannot list the images") { try await service.images() }
            for image in listing?.images ?? []
            where image.mounted && image.blobs.contains(where: { $0.residentChunks < $0.chunks }) {
                _ = await tolerating("cannot complete an image") {
                    try await service.prefetch(PrefetchRequest(reference: "\(image.manifestDigest)")) { _ in }
                }
            }
        }
    }
}
