import OCISpec
import RegistryClient

/// A request to the mirror service: docs/internals/formats/containerd.md, "The mirror service". Value type.
package struct PodRequest: Sendable {
    package let subject: PrefixedRequest.Subject
    /// The caller's credentials for the subject's registry. Nil if it has none, or has sent another registry's.
    package let credential: RegistryCredential?

    /// Nil unless the call reads a manifest or a blob of one of these registries. It names the registry in `ns` or in
    /// the path, or else means Docker Hub.
    package init?(method: String, target: String, authorization: String?, userAgent: String?, registries: Set<String>) {
        let first = target.split(separator: "/", maxSplits: 2).dropFirst().first ?? ""
        let isImplicit = !target.contains("?") && !first.contains(".") && !first.contains("_")
        let target = isImplicit ? target + "?ns=" + DockerHub.name : target
        switch (try? MirrorRequest(method: method, target: target, registries: registries, resolvesTags: true))?
            .subject
        {
        case .manifest(let reference): subject = .manifest(reference)
        case .blob(let digest, let repository): subject = .blob(repository.byDigest(digest))
        case .base, nil:
            guard let prefixed = PrefixedRequest(method: method, target: target, registries: registries) else {
                return nil
            }
            subject = prefixed.subject
        }
        let sent = authorization.flatMap { RegistryCredential(basicAuthorization: $0) }
        // Docker's classic store sends its mirrors the login for Docker Hub, and no other.
        let isForHub = isImplicit && userAgent?.hasPrefix("docker/") == true
        credential = Self.credential(in: sent, for: subject.reference.registry, mayBeUnnamed: isForHub)
    }

    /// Clients keep one login for the mirror's host, and send it for every registry. So its user is `REGISTRY/USER`.
    private static func credential(in sent: RegistryCredential?, for registry: String, mayBeUnnamed: Bool)
        -> RegistryCredential?
    {
        guard case .password(let name, let password) = sent else { return nil }
        guard let slash = name.firstIndex(of: "/") else { return mayBeUnnamed ? sent : nil }
        guard Reference.normalizedRegistry(String(name[..<slash]).replacing("_", with: ":")) == registry else {
            return nil
        }
        return .password(username: String(name[slash...].dropFirst()), password: password)
    }
}
