import OCISpec

extension RegistryClient {
    /// Whether a peer may have this node contact a registry. Local and link-local addresses must be configured here.
    package func acceptsFromPeers(_ registry: String) -> Bool {
        if configuration.entry(registry) != nil { return true }
        guard let origin = HTTPURL.origin(.https, authority: registry) else { return false }
        return RedirectPolicy.literalScope(origin) ?? .global == .global
    }
}
