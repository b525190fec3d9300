import ChunkCore

/// The name of an image in a registry: `HOST[:PORT]/REPOSITORY[:TAG][@sha256:…]`, of a model on the Hugging Face
/// Hub: `hf://ORG/MODEL[@REVISION][@sha256:…]`, or of objects in a bucket: `s3://BUCKET[/PREFIX][@sha256:…]`. A selection
/// of files may follow each.
///
/// The grammar is that of distribution/reference (`reference.go`, `regexp.go`), with one difference: the registry is
/// never guessed. A reference without a registry host is an error that says so, unless it has skopeo's `docker://`, after
/// which it means Docker Hub. There, a name of one word is in `library`. Value type, safe on any thread.
package struct Reference: Hashable, Sendable, CustomStringConvertible {
    /// Host and optional port, in lower case, as in a URL: `registry.example:5000`, `[::1]:5000`. For the Hub it is
    /// `hubRegistry`.
    package let registry: String
    /// Repository path, without leading or trailing slash.
    package let repository: String
    /// For the Hub, the revision.
    package let tag: String?
    package let digest: Digest?
    package private(set) var selection: FileSelection = .all

    /// Stands for the Hub, whose address is configured. No registry can have this name.
    package static let hubRegistry: String = "hf"
    /// The same for all S3 endpoints.
    package static let bucketRegistry: String = "s3"
    /// The revision that is used when none is given.
    package static let defaultRevision: String = "main"

    /// The target of a manifest request.
    package enum Target: Hashable, Sendable, CustomStringConvertible {
        case tag(String)
        case digest(Digest)

        package var description: String {
            switch self {
            case .tag(let tag): tag
            case .digest(let digest): digest.description
            }
        }
    }

    /// The tag that is used when none is given.
    package static let defaultTag = "latest"

    /// The digest when there is one (it wins over the tag), else the tag, else `latest` or `main`.
    package var target: Target {
        if let digest { return .digest(digest) }
        return .tag(tag ?? (originKind == .hub ? Self.defaultRevision : Self.defaultTag))
    }

    /// Parses a reference; `OCISpecError` with `invalidReference` or `missingRegistry` says what is wrong with it.
    package init(_ string: some StringProtocol) throws(OCISpecError) {
        let bytes: [UInt8] = Array(string.utf8)
        let mark: Int? = bytes.firstIndex(of: UInt8(ascii: "?"))
        let plain: Reference = try Reference(withoutSelection: Array(bytes[..<(mark ?? bytes.endIndex)]))
        guard let mark else {
            self = plain
            return
        }
        self = try plain.with(try FileSelection(query: bytes[(mark + 1)...]))
    }

    private init(_ name: HubName) {
        (registry, repository, tag, digest) = (Self.hubRegistry, name.repository, name.revision, name.digest)
    }

    private init(_ name: BucketName) {
        (registry, repository, tag, digest) = (Self.bucketRegistry, name.repository, nil, name.digest)
    }

    private init(withoutSelection bytes: [UInt8]) throws(OCISpecError) {
        let string: String = String(decoding: bytes, as: UTF8.self)
        let quoted = OCISpecError.quote(string)
        guard !bytes.isEmpty else { throw OCISpecError(.invalidReference, "reference is empty") }
        guard bytes.count <= OCILimits.maxReferenceLength else {
            throw OCISpecError(
                .invalidReference,
                "reference \(quoted) has \(bytes.count) bytes, limit \(OCILimits.maxReferenceLength)")
        }
        if bytes.starts(with: HubName.scheme.utf8) {
            self.init(try HubName(bytes.dropFirst(HubName.scheme.utf8.count)))
            return
        }
        if bytes.starts(with: BucketName.scheme.utf8) {
            self.init(try BucketName(bytes.dropFirst(BucketName.scheme.utf8.count)))
            return
        }
        var rest = try Self.withoutScheme(bytes)
        var digest: Digest?
        if let at = rest.firstIndex(of: UInt8(ascii: "@")) {
            guard let parsed = Digest(String(decoding: rest[(at + 1)...], as: UTF8.self)) else {
                throw OCISpecError(
                    .invalidReference, "reference \(quoted): after '@' expected sha256: and 64 lower-case hex digits")
            }
            digest = parsed
            rest = rest[..<at]
        }
        guard let slash = rest.firstIndex(of: UInt8(ascii: "/")), Self.looksLikeHost(rest[..<slash]) else {
            let model: Reference? = string.contains("/") ? try? Reference(HubName.scheme + string) : nil
            let onHub: Reference? = try? Reference(DockerHub.name + "/" + string)
            throw OCISpecError(
                .missingRegistry,
                "reference \(quoted) names no registry: write HOST[:PORT]/REPOSITORY[:TAG][@DIGEST]"
                    + (onHub.map { " (for Docker Hub: \($0))" } ?? "")
                    + (model.map { " (for a model on Hugging Face: \($0))" } ?? ""))
        }
        let host = rest[..<slash]
        var path = rest[(slash + 1)...]
        var tag: String?
        if let colon = path.firstIndex(of: UInt8(ascii: ":")) {
            tag = String(decoding: path[(colon + 1)...], as: UTF8.self)
            path = path[..<colon]
        }
        let registry: String = String(decoding: host, as: UTF8.self)
        let isOfficial: Bool = DockerHub.aliases.contains(registry.lowercased()) && !path.contains(UInt8(ascii: "/"))
        try self.init(
            registry: registry, repository: (isOfficial ? "library/" : "") + String(decoding: path, as: UTF8.self),
            tag: tag, digest: digest)
    }

    /// Removes `docker://` or KServe's `oci://`. Other schemes are refused: whether a registry uses TLS is not part of an image's name.
    private static func withoutScheme(_ bytes: [UInt8]) throws(OCISpecError) -> ArraySlice<UInt8> {
        guard let mark = bytes.firstRange(of: Array("://".utf8)) else { return bytes[...] }
        let rest: ArraySlice<UInt8> = bytes[mark.upperBound...]
        let scheme = String(decoding: bytes[..<mark.lowerBound], as: UTF8.self)
        guard scheme == "docker" || scheme == "oci" else {
            if let advice: String = Self.advice[scheme] { throw OCISpecError(.invalidReference, advice) }
            if let meant: String = HubName.suggestion(forPage: rest) {
                throw OCISpecError(.invalidReference, "for a model on the Hub, write \(meant)")
            }
            // The rest is not quoted if it has user information, which may be a password.
            let hasUser: Bool = rest.prefix { $0 != UInt8(ascii: "/") }.contains(UInt8(ascii: "@"))
            let instead: String =
                hasUser ? "HOST[:PORT]/REPOSITORY[:TAG]" : OCISpecError.quote(String(decoding: rest, as: UTF8.self))
            throw OCISpecError(.invalidReference, "a reference is written without a scheme: write \(instead)")
        }
        if let slash = rest.firstIndex(of: UInt8(ascii: "/")), looksLikeHost(rest[..<slash]) { return rest }
        return (Array((DockerHub.name + "/").utf8) + rest)[...]
    }

    /// For the schemes that other tools have for models.
    private static let advice: [String: String] = [
        "S3": "write s3://BUCKET/PREFIX", "s3a": "write s3://BUCKET/PREFIX",
        "gs": "write s3://BUCKET/PREFIX, and use HMAC keys with the endpoint https://storage.googleapis.com",
        "ollama": "an Ollama model is an OCI artifact: write registry.ollama.ai/library/MODEL:TAG",
    ]

    /// Makes a reference of its parts, each checked against the grammar.
    package init(registry: String, repository: String, tag: String? = nil, digest: Digest? = nil) throws(OCISpecError) {
        guard let host = Self.normalizedRegistry(registry), Self.looksLikeHost(Array(host.utf8)[...]) else {
            throw OCISpecError(
                .invalidReference, "registry \(OCISpecError.quote(registry)) is not HOST.DOMAIN, HOST:PORT or localhost"
            )
        }
        guard Self.isRepository(repository) else {
            throw OCISpecError(
                .invalidReference,
                "repository \(OCISpecError.quote(repository)): expected lower-case letters, digits and single "
                    + "separators ('.', '_', '__', '-') in components divided by '/'")
        }
        let length = host.utf8.count + 1 + repository.utf8.count
        guard length <= OCILimits.maxNameLength else {
            throw OCISpecError(
                .invalidReference, "repository name has \(length) bytes, limit \(OCILimits.maxNameLength)")
        }
        if let tag, !Self.isTag(tag) {
            throw OCISpecError(
                .invalidReference,
                "tag \(OCISpecError.quote(tag)): expected 1 to 128 of letters, digits, '_', '.', '-', not starting "
                    + "with '.' or '-'")
        }
        self.registry = host
        self.repository = repository
        self.tag = tag
        self.digest = digest
    }

    private init(unchecked other: Reference, tag: String?, digest: Digest?) {
        registry = other.registry
        repository = other.repository
        selection = other.selection
        self.tag = tag
        self.digest = digest
    }

    /// The same image pinned to a digest; the tag and the selection are kept.
    package func pinned(to digest: Digest) -> Reference { Reference(unchecked: self, tag: tag, digest: digest) }

    /// Another manifest of the same repository.
    package func byDigest(_ digest: Digest) -> Reference {
        Reference(unchecked: withoutSelection, tag: nil, digest: digest)
    }

    /// The reference that gives this image on any node at any time. A generated manifest cannot be requested by its
    /// digest, so the reference names what it was generated from.
    package func pinned(to digest: Digest, manifest: Manifest) -> Reference {
        if isInRegistry { return pinned(to: selection == .all ? digest : manifest.selectedFrom ?? digest) }
        var pinned = Reference(unchecked: self, tag: manifest.hubCommit ?? tag, digest: digest)
        pinned.selection = selection.with(ref: cacheRef)
        return pinned
    }

    /// The branch or tag that the `hub-cache` layout resolves besides `main`.
    package var cacheRef: String? {
        guard selection.layout == .hubCache, let name: String = selection.ref ?? tag, !HubRevision.isGitID(name),
            name.split(separator: "/").first != Self.defaultRevision[...]
        else { return nil }
        return name
    }

    /// Adds patterns to the selection, and replaces its layout unless that is nil.
    package func selecting(
        include: [String], exclude: [String], layout: FileSelection.Layout?
    ) throws(OCISpecError) -> Reference {
        try with(
            try FileSelection(
                include: selection.include + include, exclude: selection.exclude + exclude,
                layout: layout ?? selection.layout
            ).with(ref: selection.ref))
    }

    private func with(_ selection: FileSelection) throws(OCISpecError) -> Reference {
        guard originKind == .hub || selection.layout == .plain else {
            throw OCISpecError(.invalidReference, "the layout \(selection.layout.rawValue) needs an hf:// reference")
        }
        var copy: Reference = self
        copy.selection = selection
        return copy
    }

    package var withoutSelection: Reference {
        var copy: Reference = self
        copy.selection = .all
        return copy
    }

    /// The same repository with another target.
    package func at(_ target: Target) throws(OCISpecError) -> Reference {
        switch target {
        case .digest(let digest): return byDigest(digest)
        case .tag(let tag):
            guard originKind != .bucket else { throw OCISpecError(.invalidReference, "a bucket has no tags") }
            if !isInRegistry { return try Reference("\(name)@\(PercentEncoding.encode(tag))") }
            return try Reference(registry: registry, repository: repository, tag: tag)
        }
    }

    /// `HOST[:PORT]/REPOSITORY`, `hf://ORG/MODEL` or `s3://BUCKET/PREFIX`.
    package var name: String { registry + (isInRegistry ? "/" : "://") + repository }

    /// The text with the default tag or revision, unless there is a digest.
    package var canonical: String {
        guard digest == nil, originKind != .bucket else { return description }
        return Reference(unchecked: self, tag: target.description, digest: nil).description
    }

    package var description: String {
        let version: String =
            tag.map { isInRegistry ? ":" + $0 : "@" + PercentEncoding.encode($0, keeping: "/") } ?? ""
        let pin: String = digest.map { "@\($0)" } ?? ""
        return name + version + pin + selection.suffix
    }
}

// MARK: - Grammar

extension Reference {
    /// distribution/reference `splitDockerDomain`: the first component is a host when it has a dot, a port, or is
    /// `localhost`. (There, an upper-case letter also makes it a host. Here it does not, since the lower-case form
    /// would not be one.)
    private static func looksLikeHost(_ bytes: ArraySlice<UInt8>) -> Bool {
        bytes.contains { $0 == UInt8(ascii: ".") || $0 == UInt8(ascii: ":") }
            || bytes.elementsEqual("localhost".utf8)
    }

    /// Checks `HOST[:PORT]` and puts it in lower case; nil when it is neither a DNS name, an IPv4 nor a bracketed
    /// IPv6 address, or the port is not 1...65535.
    package static func normalizedRegistry(_ string: String) -> String? {
        var bytes = Array(string.utf8)
        guard !bytes.isEmpty, bytes.count <= OCILimits.maxNameLength else { return nil }
        for index in bytes.indices where bytes[index].isUppercase { bytes[index] += 32 }
        var host = bytes[...]
        if host.first == UInt8(ascii: "[") {
            guard let close = host.firstIndex(of: UInt8(ascii: "]")) else { return nil }
            guard IPAddress(String(decoding: host[1..<close], as: UTF8.self))?.isIPv6 == true else { return nil }
            let tail = host[(close + 1)...]
            guard tail.isEmpty || tail.first == UInt8(ascii: ":") && isPort(tail.dropFirst()) else { return nil }
            return String(decoding: bytes, as: UTF8.self)
        }
        if let colon = host.firstIndex(of: UInt8(ascii: ":")) {
            guard isPort(host[(colon + 1)...]) else { return nil }
            host = host[..<colon]
        }
        for component in host.split(separator: UInt8(ascii: "."), omittingEmptySubsequences: false) {
            guard (1...63).contains(component.count), component.allSatisfy({ $0.isLowerAlphanumeric || $0 == 45 }),
                component.first != 45, component.last != 45
            else { return nil }
        }
        return String(decoding: bytes, as: UTF8.self)
    }

    private static func isPort(_ digits: ArraySlice<UInt8>) -> Bool {
        guard (1...5).contains(digits.count), digits.allSatisfy(\.isDigit) else { return false }
        let value = digits.reduce(0) { $0 * 10 + Int($1 - 48) }
        return (1...65535).contains(value)
    }

    /// `path-component := [a-z0-9]+ ((?:[_.]|__|[-]+) [a-z0-9]+)*`, components divided by "/".
    package static func isRepository(_ string: String) -> Bool {
        guard !string.isEmpty, string.utf8.count <= OCILimits.maxNameLength else { return false }
        return Array(string.utf8).split(separator: UInt8(ascii: "/"), omittingEmptySubsequences: false)
            .allSatisfy(isPathComponent)
    }

    private static func isPathComponent(_ component: ArraySlice<UInt8>) -> Bool {
        guard let first = component.first, let last = component.last, first.isLowerAlphanumeric,
            last.isLowerAlphanumeric
        else { return false }
        var separator: [UInt8] = []
        for unit in component {
            if unit.isLowerAlphanumeric {
                let allowed = separator.count <= 1 || separator == [95, 95] || separator.allSatisfy { $0 == 45 }
                guard allowed else { return false }
                separator = []
            } else {
                guard unit == UInt8(ascii: "_") || unit == UInt8(ascii: ".") || unit == UInt8(ascii: "-") else {
                    return false
                }
                separator.append(unit)
            }
        }
        return true
    }

    /// `tag := [A-Za-z0-9_][A-Za-z0-9_.-]{0,127}` (distribution spec, "Pulling manifests").
    package static func isTag(_ string: String) -> Bool {
        let bytes = Array(string.utf8)
        guard (1...128).contains(bytes.count), bytes[0] != UInt8(ascii: "."), bytes[0] != UInt8(ascii: "-") else {
            return false
        }
        return bytes.allSatisfy { $0.isAlphanumeric || "_.-".utf8.contains($0) }
    }

}
