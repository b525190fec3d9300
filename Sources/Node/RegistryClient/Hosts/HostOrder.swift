import HTTPTransfer
import OCISpec

// chunkd asks a later host of `hostsDir` for a pull only if containerd would have asked it too. Otherwise the error is
// the mirror's response, and containerd asks that host itself.
extension RegistryConfiguration {
    /// Whether this client is the mirror's, and the endpoint is one at which containerd may succeed where it fails.
    func keepsOrder(at endpoint: Endpoint) -> Bool {
        guard servesOthers, let route = endpoint.route else { return false }
        return endpoint.isMirror || route.lacksSecrets
    }

    /// Whether the next host may be asked after this error.
    /// - Parameter resolving: the request is for a tag.
    func mayGoOn(after error: RegistryError, at endpoint: Endpoint, resolving: Bool) -> Bool {
        guard keepsOrder(at: endpoint) else { return true }
        // An outage would be answered with a tag from peers, although the registry may have a newer one.
        if resolving, error.isOutage { return true }
        if error.transfer == .connect { return true }
        if endpoint.route?.lacksSecrets == true { return false }
        switch (error.code, credentials) {
        case (.notFound, _), (.serverError, _): return true
        // containerd uses the passwords in its own configuration only for a pull that has none.
        case (.unauthorized, .given(.some, _)): return true
        default: return false
        }
    }
}

extension RegistryClient {
    /// A mirror in `hostsDir` that rejects the agent before any host has offered the manifest. containerd may have a
    /// password or a CA for it that the agent lacks.
    package func mirrorThatRejects(_ image: Reference) async -> String? {
        let endpoints: [Endpoint] = (try? await pullEndpoints(of: image.registry)) ?? []
        for endpoint in endpoints.dropLast().prefix(while: { $0.isMirror && $0.route != nil }) {
            do throws(RegistryError) {
                _ = try await head(image, endpoint, attempts: 1)
                return nil
            } catch {
                if error.transfer == .certificate { return endpoint.key }
                guard error.code == .unauthorized else { continue }
                if await pullCredentials?.credentials(for: image.name).isEmpty != false { return endpoint.key }
            }
        }
        return nil
    }
}
