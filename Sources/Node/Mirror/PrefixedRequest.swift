import OCISpec

/// A request that names its registry in the path, as in `/v2/registry.example_5000/app/manifests/1`, because its client
/// sends no `ns`: docs/internals/formats/containerd.md, "The mirror". Value type.
package struct PrefixedRequest: Equatable, Sendable {
    package enum Subject: Equatable, Sendable {
        /// A manifest by tag or by digest.
        case manifest(Reference)
        /// The reference has the blob's digest.
        case blob(Reference)

        package var reference: Reference {
            switch self {
            case .manifest(let reference), .blob(let reference): reference
            }
        }
    }

    package let subject: Subject

    /// Nil unless the target has this form and `registries` allows its registry. `MirrorRequest` checks every part.
    package init?(method: String, target: String, registries: Set<String>) {
        guard target.utf8.count <= MirrorRequest.maxTargetBytes, !target.utf8.contains(UInt8(ascii: "?")) else {
            return nil
        }
        var path = target.split(separator: "/", omittingEmptySubsequences: false)
        guard path.count >= 6 else { return nil }
        // A repository's name cannot have a colon, and a host's name has no underscore.
        let host = String(path.remove(at: 2)).replacing("_", with: ":")
        guard let registry = Reference.normalizedRegistry(host) else { return nil }
        do throws(MirrorRefusal) {
            let plain = path.joined(separator: "/") + "?ns=" + registry
            switch try MirrorRequest(method: method, target: plain, registries: registries).subject {
            case .base: return nil
            case .manifest(let reference): subject = .manifest(reference)
            case .blob(let digest, let repository): subject = .blob(repository.byDigest(digest))
            }
        } catch {
            let repository = path.dropFirst(2).dropLast(2).joined(separator: "/")
            guard error == .tag, let tag = path.last,
                let reference = try? Reference(registry: registry, repository: repository, tag: String(tag))
            else { return nil }
            subject = .manifest(reference)
        }
    }
}
