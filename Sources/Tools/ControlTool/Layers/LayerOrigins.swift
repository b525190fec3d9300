import ChunkCore
import HTTPTransfer
import OCISpec
import RegistryClient
import Settings

/// The ways to download a whole layer: through this node's mirror, which asks peers first, or from the registry.
struct LayerOrigins: Sendable {
    private let registry: RegistryClient
    private let mirror: (client: RegistryClient, settings: AgentSettings.Mirror)?

    init(_ settings: AgentSettings, _ options: RegistryOptions, for images: [LayerStore.Image]) throws {
        var direct = try options.configuration(settings, for: images.flatMap(\.names))
        let credentials = settings.credentials
        if !credentials.providerConfig.isEmpty, !credentials.providerBinDirectory.isEmpty {
            direct.providers = CredentialProviders(
                configPath: credentials.providerConfig, binDirectory: credentials.providerBinDirectory)
        }
        registry = RegistryOptions.client(direct)
        // It has no credentials, which are sent only to their registry. The mirror is silent while it waits for peers.
        var local = RegistryConfiguration(
            hosts: ["\(settings.mirror.listen)": HostConfiguration(usesPlainHTTP: true)], userAgent: direct.userAgent,
            timeouts: TransferTimeouts(firstByte: .seconds(60), progressWindow: .seconds(60)))
        local.retry.maxAttempts = 1
        mirror = settings.mirror.enabled ? (RegistryClient(configuration: local), settings.mirror) : nil
    }

    /// Calls `download` with each way to an image's layers until one succeeds.
    /// - Parameter image: by the digest of its manifest.
    func first(of image: Reference, _ download: (RegistryClient, Reference) async throws -> Void) async throws {
        if let mirror, MirrorRequest.isAllowed(image.registry, by: Set(mirror.settings.registries)),
            let mirrored = try? Reference(
                registry: "\(mirror.settings.listen)",
                repository: image.registry.replacing(":", with: "_") + "/" + image.repository, digest: image.digest)
        {
            do {
                return try await RegistryClient.$retriesEnd.withValue(.now) {
                    // The mirror looks for peers when it serves the manifest.
                    _ = try await mirror.client.manifest(mirrored)
                    try await download(mirror.client, mirrored)
                }
            } catch is RegistryError {}
        }
        try await download(registry, image)
    }
}
