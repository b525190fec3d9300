import OCISpec

/// A registry that a peer has named, and that this node's configuration does not have.
struct OfferedRegistry: Sendable {
    let name: String

    func allows(_ scope: IPAddress.Scope?) -> Bool { scope == .global }

    /// False for mirrors and for addresses that `hostsDir` names, which the operator has chosen.
    func covers(_ endpoint: Endpoint) -> Bool {
        endpoint.key == name && !endpoint.isMirror && endpoint.route?.isImplicit != false
    }
}

extension RegistryClient {
    @TaskLocal static var offered: OfferedRegistry?

    /// Runs requests for an image that a peer has named. Unless its registry is configured here, they reach no address
    /// that only this node can reach, whatever the name resolves to.
    package func onBehalfOfPeer<Value: Sendable>(
        for image: Reference, _ body: @Sendable () async throws -> Value
    ) async throws -> Value {
        if !image.isInRegistry || configuration.entry(image.registry) != nil { return try await body() }
        let offered = OfferedRegistry(name: image.registry)
        let origin: HTTPURL.Origin = try configuration.origin(of: image.registry).origin
        guard offered.allows(RedirectPolicy.literalScope(origin) ?? .global) else {
            throw RegistryError(.unauthorized, "\(image.registry) is a local address, and is not in registries")
        }
        return try await Self.$offered.withValue(offered) { try await body() }
    }
}
