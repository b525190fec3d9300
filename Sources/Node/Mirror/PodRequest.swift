import OCISpec
import RegistryClient

/// A request to the mirror service: docs/internals/formats/containerd.md, "The mirror service". Value type.
package struct PodRequest: Sendable {
    package enum Kind: Equatable, Sendable {
        case manifest, blob
        /// The referrers of the reference's digest, or else the repository's tags. The query is for the registry.
        case list(query: String)
    }

    package let kind: Kind
    package let reference: Reference
    /// The caller's credentials for the reference's registry. Nil if it has none, or has sent another registry's.
    package let credential: RegistryCredential?
    /// Whether it has `ns`. Such clients use containerd's code, and fall back to the registry after any refusal. Podman
    /// and skopeo do so only for the first manifest of a pull.
    package let hasNamespace: Bool
    private let path: Substring

    /// Nil unless the call reads a manifest, a blob or a list of one of these registries. It names the registry in `ns`
    /// or in the path, or else means Docker Hub.
    package init?(method: String, target: String, authorization: String?, userAgent: String?, registries: Set<String>) {
        path = target.prefix { $0 != "?" }
        let query = target[path.endIndex...].dropFirst()
        let namespaces = query.split(separator: "&").filter { $0.hasPrefix("ns=") }
        hasNamespace = !namespaces.isEmpty
        // A list's name is checked as that of a manifest.
        var parts = path.split(separator: "/", omittingEmptySubsequences: false)
        let isTags = parts.suffix(2) == ["tags", "list"]
        let isList = isTags || parts.dropLast().last == "referrers"
        if isList { parts[parts.count - 2] = "manifests" }
        let first = parts.dropFirst(2).first ?? ""
        let isImplicit = !hasNamespace && !first.contains(".") && !first.contains("_")
        let names = isImplicit ? ["ns=" + DockerHub.name] : namespaces.map(String.init)
        let checked = parts.joined(separator: "/") + (names.isEmpty ? "" : "?" + names.joined(separator: "&"))
        switch Self.subject(method, checked, registries) {
        case .manifest(let named) where isList:
            guard method == "GET", isTags || named.digest != nil, let passed = Self.passed(query) else { return nil }
            kind = .list(query: passed)
            reference = Self.completed(named)
        case .manifest(let named): (kind, reference) = (.manifest, Self.completed(named))
        case .blob(let named): (kind, reference) = (.blob, Self.completed(named))
        case nil: return nil
        }
        let sent = authorization.flatMap { RegistryCredential(basicAuthorization: $0) }
        // Docker's classic store sends its mirrors the login for Docker Hub, and no other.
        let isForHub = isImplicit && userAgent?.hasPrefix("docker/") == true
        credential = Self.credential(in: sent, for: reference.registry, mayBeUnnamed: isForHub)
    }

    /// The target at which this caller gets another page of its list. Nil if the query cannot be passed on.
    package func page(_ query: Substring) -> String? {
        Self.passed(query).map { "\(path)?\($0)" + (hasNamespace ? "&ns=" + reference.registry : "") }
    }

    private static func subject(_ method: String, _ target: String, _ registries: Set<String>)
        -> PrefixedRequest.Subject?
    {
        switch (try? MirrorRequest(method: method, target: target, registries: registries, resolvesTags: true))?.subject
        {
        case .manifest(let reference): .manifest(reference)
        case .blob(let digest, let repository): .blob(repository.byDigest(digest))
        case .base, nil: PrefixedRequest(method: method, target: target, registries: registries)?.subject
        }
    }

    /// Adds Docker Hub's `library/`, which clients omit when the service's name is part of the image's.
    private static func completed(_ reference: Reference) -> Reference {
        (try? Reference(reference.description)) ?? reference
    }

    /// A list's query without `ns`, by which a registry that is a proxy would choose another one. Registries have their
    /// own parameters for pages, so all others pass. Nil unless every name is plain, and no value can end early.
    private static func passed(_ query: Substring) -> String? {
        func isPlain(_ text: Substring, besides others: String) -> Bool {
            text.allSatisfy { $0.isASCII && ($0.isLetter || $0.isNumber || others.contains($0)) }
        }
        var pairs: [Substring] = []
        for pair in query.split(separator: "&") {
            let name = pair.prefix { $0 != "=" }
            guard isPlain(name, besides: "_-"), isPlain(pair, besides: "_-.~%+=/:,*@$!") else { return nil }
            if name.lowercased() != "ns" { pairs.append(pair) }
        }
        return pairs.joined(separator: "&")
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
