import ChunkCore
import HTTPTransfer
import LinuxSystem
import MirrorPort
import OCISpec
import RegistryClient
import Settings

/// The ways to download a whole layer: through this node's mirror, which asks peers first, or from the registry.
///
/// The mirror serves a private layer only for a password that the registry accepts, so it gets the passwords of
/// `--authfile`, of chunkd's configuration and of the kubelet's plugins. The user's own logins are not meant for the
/// agent, and are sent only to their registry.
struct LayerOrigins: Sendable {
    private let settings: AgentSettings
    private let registry: RegistryClient
    /// Nil if the mirror is off.
    private let mirror: RegistryClient?
    /// The source of the passwords that the mirror may get.
    private let forMirror: RegistryConfiguration

    init(_ settings: AgentSettings, _ options: RegistryOptions, for images: [LayerImporter.Image]) throws {
        self.settings = settings
        var direct = try options.configuration(settings, for: images.flatMap(\.names))
        let credentials = settings.credentials
        if !credentials.providerConfig.isEmpty, !credentials.providerBinDirectory.isEmpty {
            direct.providers = CredentialProviders(
                configPath: credentials.providerConfig, binDirectory: credentials.providerBinDirectory)
        }
        registry = RegistryOptions.client(direct)
        var withoutOwnLogins = direct
        withoutOwnLogins.loginFiles.removeAll { $0 != settings.dockerConfig }
        forMirror = withoutOwnLogins
        // The mirror is silent while it waits for peers.
        var local = RegistryConfiguration(
            hosts: ["\(settings.mirror.listen)": HostConfiguration(usesPlainHTTP: true)], userAgent: direct.userAgent,
            timeouts: TransferTimeouts(firstByte: .seconds(60), progressWindow: .seconds(60)))
        local.retry.maxAttempts = 1
        mirror = settings.mirror.enabled ? RegistryClient(configuration: local) : nil
    }

    /// Calls `download` with each way to an image's layers until one succeeds.
    /// - Parameter image: by the digest of its manifest.
    func first(of image: Reference, _ download: (RegistryClient, Reference) async throws -> Void) async throws {
        if let mirror, MirrorRequest.isAllowed(image.registry, by: Set(settings.mirror.registries)),
            let mirrored = try? Reference(
                registry: "\(settings.mirror.listen)",
                repository: image.registry.replacing(":", with: "_") + "/" + image.repository, digest: image.digest)
        {
            for password in await mirrorPasswords(for: image) {
                let client = RegistryClient(mirror, showing: .given(password, registry: mirrored.registry))
                do {
                    return try await RegistryClient.$retriesEnd.withValue(.now) {
                        // The mirror looks for peers when it serves the manifest.
                        _ = try await client.manifest(mirrored)
                        try await download(client, mirrored)
                    }
                } catch is RegistryError {}
            }
        }
        try await download(registry, image)
    }

    /// One element for each attempt at the mirror; nil for an anonymous one. A password is sent only after a challenge.
    private func mirrorPasswords(for image: Reference) async -> [RegistryCredential?] {
        // If the credentials are unreadable and needed, the request to the registry reports that.
        guard agentHasPort, let passwords = try? await forMirror.passwords(for: image), !passwords.isEmpty else {
            return [nil]
        }
        return passwords.map { Optional($0) }
    }

    /// Any local user can take the mirror's port before the agent does.
    private var agentHasPort: Bool {
        guard let agent = FileMode(path: settings.controlSocket)?.owner,
            let address = TCPAddress("\(settings.mirror.listen)")
        else { return false }
        return PortOwner(of: address)?.uid == agent
    }
}
