import ChunkCore
import HTTPTransfer
import Integrity
import LinuxSystem
import OCISpec

/// The artifacts that name a manifest as their subject (distribution spec "Listing Referrers", "Pushing Manifests with
/// Subject"): the registry's own list or, if it keeps none, the index under the tag `sha256-HEX`.
extension RegistryClient {
    /// Time for which a repository is not asked again for a list that its registry does not keep.
    private static var withoutReferrersLifetime: Duration { .seconds(3600) }
    /// Limit of repositories that are remembered as having no list.
    private static var maxWithoutReferrers: Int { 1024 }
    /// Limit of pages that are read per list. Each has at most `Limits.maxManifestSize` bytes.
    private static var maxReferrerPages: Int { 4 }
    /// Statuses from registries that keep no list. The specification names 404.
    private static var noSuchAPI: Set<Int> { [400, 404, 405, 406, 501] }

    /// The tag of the list for a registry that keeps none itself (distribution spec "Referrers Tag Schema").
    package static func referrersTag(of subject: Digest) -> String { "sha256-" + subject.hex }

    /// Whether a tag names such a list, and no image.
    package static func isReferrersTag(_ tag: String) -> Bool {
        tag.hasPrefix("sha256-") && Digest(hex: tag.dropFirst(7)) != nil
    }

    /// Descriptors of the artifacts of one type that have this subject, as listed; empty when there are none. Nothing
    /// in them is verified. If `attempts` is nil, the configured number counts.
    package func referrers(
        of subject: Digest, artifactType: String, in reference: Reference, attempts wanted: Int? = nil,
        priority: TransferPriority = .onDemand
    ) async throws(RegistryError) -> [Descriptor] {
        try await referrers(
            of: subject, artifactTypes: [artifactType], in: reference, attempts: wanted, priority: priority
        ).artifacts
    }

    /// The artifacts of several types, from one listing.
    /// - Parameter overlapsTag: unless the registry is known to keep a list, the tag is requested at the same time.
    package func referrers(
        of subject: Digest, artifactTypes: [String], in reference: Reference, attempts wanted: Int? = nil,
        priority: TransferPriority = .onDemand, overlapsTag: Bool = false
    ) async throws(RegistryError) -> ReferrersListing {
        if !reference.isInRegistry { return ReferrersListing(artifacts: [], isTagged: false) }
        var ofMirror: ReferrersListing?
        // The credentials of pulls may be meant for a cache that has asked for some. containerd would send them no further.
        var isPastLockedCache: Bool = false
        do throws(RegistryError) {
            return try await overEndpoints(reference.registry) { (endpoint, most) throws(RegistryError) in
                let client: RegistryClient = isPastLockedCache ? withoutLentCredentials : self
                var found: ReferrersListing = try await client.listing(
                    subject, artifactTypes, reference, endpoint, min(most, wanted ?? most), priority,
                    overlapsTag: overlapsTag)
                found.artifacts.removeAll {
                    !artifactTypes.contains($0.artifactType ?? "") || !MediaTypes.isManifest($0.mediaType)
                }
                // A mirror that lists none may only be out of date, so the next endpoint is asked.
                if endpoint.isMirror, found.artifacts.isEmpty {
                    ofMirror = found
                    if isLockedCache(endpoint) { isPastLockedCache = true }
                    throw RegistryError(.notFound, "\(endpoint.origin) lists nothing for \(subject.short)")
                }
                return found
            }
        } catch {
            // In an air-gapped network, the mirror's answer is the only one.
            let isUnanswered: Bool = [.notFound, .unreachable, .circuitOpen].contains(error.code)
            guard let ofMirror, isUnanswered || isPastLockedCache && error.code == .unauthorized else { throw error }
            return ofMirror
        }
    }

    private func isLockedCache(_ mirror: Endpoint) -> Bool {
        configuration.actsForNode && requester == nil && mirror.route != nil && authenticator.isChallenged(by: mirror)
    }

    /// What one endpoint lists. It may include other types.
    private func listing(
        _ subject: Digest, _ types: [String], _ reference: Reference, _ endpoint: Endpoint, _ attempts: Int,
        _ priority: TransferPriority, overlapsTag: Bool
    ) async throws(RegistryError) -> ReferrersListing {
        let key = RedirectCache.Key(endpoint: endpoint, target: "")
        @Sendable func readTag() async -> Result<[Descriptor]?, RegistryError> {
            await RegistryError.catching { () throws(RegistryError) in
                try await tagged(subject, reference, endpoint, attempts: attempts)?.index.manifests
            }
        }
        let isEarly = overlapsTag && !withReferrers.withLock { $0.contains(key) }
        async let early = isEarly ? readTag() : nil
        var refusal: RegistryError?
        do throws(RegistryError) {
            if let list = try await listed(subject, types, reference, endpoint, attempts, priority) {
                withReferrers.withLock { $0 = $0.count < Self.maxWithoutReferrers ? $0.union([key]) : [key] }
                return ReferrersListing(artifacts: list, isTagged: false)
            }
        } catch {
            // Some registries and proxies answer 401 or 403 for every path that they do not know.
            guard error.code == .unauthorized else { throw error }
            refusal = error
        }
        let list = if let found = await early { try found.get() } else { try await readTag().get() }
        if list == nil, let refusal { throw refusal }
        return ReferrersListing(artifacts: list ?? [], isTagged: list != nil)
    }

    /// The registry's own list; nil when it keeps none. The API filters by one type only, so several types are
    /// requested one by one only if the whole list is too long.
    private func listed(
        _ subject: Digest, _ types: [String], _ reference: Reference, _ endpoint: Endpoint, _ attempts: Int,
        _ priority: TransferPriority
    ) async throws(RegistryError) -> [Descriptor]? {
        if types.count > 1 {
            do throws(RegistryError) {
                let all = try await pages(subject, nil, reference, endpoint, attempts, priority)
                if all?.isComplete ?? true { return all?.list }
            } catch {
                guard error.code == .tooLarge || error.code == .invalidDocument else { throw error }
            }
        }
        var out: [Descriptor] = []
        for type in types {
            guard let found = try await pages(subject, type, reference, endpoint, attempts, priority) else {
                return nil
            }
            out += found.list.filter { $0.artifactType == type }
        }
        return out
    }

    private func pages(
        _ subject: Digest, _ artifactType: String?, _ reference: Reference, _ endpoint: Endpoint, _ attempts: Int,
        _ priority: TransferPriority
    ) async throws(RegistryError) -> (list: [Descriptor], isComplete: Bool)? {
        let repository = endpoint.repository(reference.repository)
        let key = RedirectCache.Key(endpoint: endpoint, target: repository)
        let known = withoutReferrers.withLock { $0[key] }
        if let known, ContinuousClock.now - known < Self.withoutReferrersLifetime { return nil }
        var out: [Descriptor] = []
        let filter: String = artifactType.map { "?artifactType=" + HTTPURL.encodeQueryValue($0) } ?? ""
        var next = endpoint.url("\(repository)/referrers/\(subject)\(filter)")
        for page in 0..<Self.maxReferrerPages {
            guard let url = next else { break }
            let call = RegistryCall(
                endpoint: endpoint, chain: RedirectPolicy(start: url, endpoint: endpoint.origin),
                headers: [("Accept", MediaTypes.ociIndex)], scopes: ["repository:\(repository):pull"],
                operation: .referrers, priority: priority)
            let result = try await document(
                call, attempts: attempts, limit: Limits.maxManifestSize, expected: Self.noSuchAPI.union([200])
            ).result
            guard result.head.status == 200 else {
                if page == 0 { noteWithoutReferrers(key) }
                return page == 0 ? nil : (out, true)
            }
            guard case .index(let index) = try OCIJSON.document(result.body, mediaType: MediaTypes.ociIndex).document
            else { return (out, true) }
            out += index.manifests
            next = Self.nextPage(result.head, url)
            // Only pages of the endpoint itself are read. A link to another host would be an unchecked redirect.
            if next?.origin != endpoint.origin { next = nil }
        }
        return (out, next == nil)
    }

    private func noteWithoutReferrers(_ key: RedirectCache.Key) {
        withoutReferrers.withLock { known in
            if known.count >= Self.maxWithoutReferrers { known = [:] }
            known[key] = .now
        }
    }

    /// The index under the tag, and its bytes; nil when there is no such tag.
    private func tagged(
        _ subject: Digest, _ reference: Reference, _ endpoint: Endpoint, attempts: Int
    ) async throws(RegistryError) -> (index: ImageIndex, bytes: [UInt8])? {
        let tag = try Self.tagged(reference, subject)
        guard let fetched = try await manifestIfPresent(tag, endpoint, attempts: attempts) else { return nil }
        guard case .index(let index) = fetched.document else {
            throw RegistryError(.invalidDocument, "\(tag) is not an image index, so it is not a list of referrers")
        }
        return (index, fetched.bytes)
    }

    private func manifestIfPresent(
        _ tag: Reference, _ endpoint: Endpoint, attempts: Int
    ) async throws(RegistryError) -> FetchedManifest? {
        do throws(RegistryError) {
            // Docker Hub limits GET requests, and a cache is there to spare it those.
            if !endpoint.isMirror, hasMirrors(tag.registry) { _ = try await head(tag, endpoint, attempts: attempts) }
            return try await fetchManifest(tag, endpoint, attempts: attempts)
        } catch {
            if error.code == .notFound { return nil }
            throw error
        }
    }

    private static func tagged(_ reference: Reference, _ subject: Digest) throws(RegistryError) -> Reference {
        do throws(OCISpecError) { return try reference.at(.tag(referrersTag(of: subject))) } catch {
            throw RegistryError(.configuration, error.message)
        }
    }

    // MARK: - Attaching

    /// What a tag stands for at the registry that pushes go to, since a mirror may be out of date; nil when there is no
    /// such tag.
    package func manifestAtOrigin(_ tag: Reference) async throws(RegistryError) -> FetchedManifest? {
        try await manifestIfPresent(tag, try await origin(of: tag.registry), attempts: configuration.retry.maxAttempts)
    }

    /// An attached artifact.
    package struct Attached: Sendable {
        /// The descriptor of the artifact's manifest.
        package let manifest: Descriptor
        /// Whether the registry keeps the list itself. False when the list was written under the tag.
        package let isListedByRegistry: Bool
        /// Number of artifacts of the same type that are no longer listed.
        package let replaced: Int
    }

    /// Limit of attempts to write the list under the tag, if others write it at the same time.
    private static var maxTagWrites: Int { 3 }

    /// Pushes one blob as an artifact. See `attach(_:artifactType:annotations:to:in:)` for blobs that are pushed.
    package func attach(
        _ content: [UInt8], artifactType: String, annotations: [String: String], to subject: Descriptor,
        in reference: Reference
    ) async throws(RegistryError) -> Attached {
        let layer = Descriptor(mediaType: artifactType, digest: SHA256.hash(content), size: UInt64(content.count))
        _ = try await push(.bytes(content), digest: layer.digest, to: reference)
        return try await attach(
            [layer], artifactType: artifactType, annotations: annotations, to: subject, in: reference)
    }

    /// Pushes the manifest of an artifact whose subject is a manifest of the repository. The repository must have the
    /// artifact's blobs. If the registry keeps no list of referrers, the list under the tag is changed: entries of the
    /// same type are replaced, all others are kept. `owner` is as for `ReferrersList.adding`.
    package func attach(
        _ blobs: [Descriptor], artifactType: String, annotations: [String: String], to subject: Descriptor,
        in reference: Reference, owner: String? = nil
    ) async throws(RegistryError) -> Attached {
        _ = try await push(
            .bytes(ReferrerManifest.configBytes), digest: ReferrerManifest.config.digest, to: reference)
        let artifact = try ReferrerManifest(
            of: blobs, artifactType: artifactType, annotations: annotations, subject: subject)
        let manifest = artifact.descriptor
        let target = reference.byDigest(manifest.digest)
        let head = try await putManifest(artifact.bytes, mediaType: manifest.mediaType, to: target).head
        // "A registry that has processed the request with the subject header MUST include OCI-Subject".
        if head.first("OCI-Subject") != nil {
            return Attached(manifest: manifest, isListedByRegistry: true, replaced: 0)
        }
        let replaced = try await list(manifest, of: subject.digest, in: reference, owner: owner)
        return Attached(manifest: manifest, isListedByRegistry: false, replaced: replaced)
    }

    /// Writes the list under the tag until it contains the artifact. Returns the number of replaced entries of the same
    /// type.
    private func list(
        _ artifact: Descriptor, of subject: Digest, in reference: Reference, owner: String?
    ) async throws(RegistryError) -> Int {
        let endpoint = try await origin(of: reference.registry)
        let attempts = configuration.retry.maxAttempts
        let tag = try Self.tagged(reference, subject)
        for _ in 0..<Self.maxTagWrites {
            let old = try await tagged(subject, reference, endpoint, attempts: attempts)
            let (bytes, replaced) = try ReferrersList(old?.bytes).adding(artifact, owner: owner)
            // The tag may be immutable, so it is not written without a reason.
            if replaced == 1, old?.index.manifests.contains(artifact) == true { return replaced }
            _ = try await putManifest(bytes, mediaType: MediaTypes.ociIndex, to: tag)
            // Such registries have no compare-and-swap, so another client may have written the list in between.
            let now = try await tagged(subject, reference, endpoint, attempts: attempts)
            if now?.index.manifests.contains(where: { $0.digest == artifact.digest }) == true { return replaced }
        }
        throw RegistryError(
            .malformedResponse, "\(tag) was written \(Self.maxTagWrites) times and does not list \(artifact.digest)")
    }
}

/// The referrers of a manifest, as listed. Nothing in them is verified.
package struct ReferrersListing: Sendable {
    package var artifacts: [Descriptor]
    /// Whether they are from the tag `sha256-HEX`.
    package let isTagged: Bool
}

extension RegistryError {
    /// Whether registries refuse to overwrite an immutable tag with this status. They do not agree on one.
    package var mayMeanImmutableTag: Bool { [400, 403, 405, 409, 412].contains(status) }
}

/// The manifest of an artifact whose subject is another manifest (image-spec, "Guidelines for Artifact Usage").
package struct ReferrerManifest: Sendable {
    /// The config that artifacts have. It is stored as a blob like any other.
    package static let configBytes = Array("{}".utf8)
    static let config = Descriptor(
        mediaType: MediaTypes.ociEmpty, digest: SHA256.hash(configBytes), size: UInt64(configBytes.count))

    package let bytes: [UInt8]
    /// As lists of referrers have it.
    package let descriptor: Descriptor

    package init(
        of blobs: [Descriptor], artifactType: String, annotations: [String: String], subject: Descriptor?
    ) throws(RegistryError) {
        bytes = try OCIJSON.encode(
            Manifest(
                artifactType: artifactType, config: Self.config, layers: blobs,
                subject: subject.map { Descriptor(mediaType: $0.mediaType, digest: $0.digest, size: $0.size) },
                annotations: annotations))
        descriptor = Descriptor(
            mediaType: MediaTypes.ociManifest, digest: SHA256.hash(bytes), size: UInt64(bytes.count),
            annotations: annotations, artifactType: artifactType)
    }
}

/// The index under the referrers tag, with everything that others wrote into it.
package struct ReferrersList {
    private var fields: [String: JSONValue]

    /// Nil starts a new list.
    package init(_ bytes: [UInt8]?) throws(RegistryError) {
        if let bytes {
            fields = try OCIJSON.decode([String: JSONValue].self, from: bytes)
        } else {
            fields = ["schemaVersion": .integer(2), "mediaType": .string(MediaTypes.ociIndex)]
        }
    }

    /// The list with this artifact at the end and without the other artifacts of its type, and the number of those
    /// removed. `owner` names an annotation: then only artifacts that have the same value for it are removed.
    package func adding(
        _ artifact: Descriptor, owner: String? = nil
    ) throws(RegistryError) -> (bytes: [UInt8], replaced: Int) {
        var entries: [JSONValue] = []
        if case .array(let known) = fields["manifests"] { entries = known }
        let others = entries.filter { entry in
            entry["artifactType"]?.string != artifact.artifactType
                || owner.map { !Self.isEntry(entry, replacedBy: artifact, owner: $0) } ?? false
        }
        guard others.count < OCILimits.maxIndexManifests else {
            throw RegistryError(
                .tooLarge, "the list of referrers has \(others.count) entries, limit \(OCILimits.maxIndexManifests)")
        }
        let entry = try OCIJSON.decode(JSONValue.self, from: try OCIJSON.encode(artifact))
        var fields = fields
        fields["manifests"] = .array(others + [entry])
        return (try OCIJSON.encode(fields), entries.count - others.count)
    }

    /// Whether an entry is this artifact, or has its value for the annotation `owner`.
    package static func isEntry(_ entry: JSONValue, replacedBy artifact: Descriptor, owner: String) -> Bool {
        entry["digest"]?.string == artifact.digest.description
            || artifact.annotations[owner].map { $0 == entry["annotations"]?[owner]?.string } ?? false
    }
}
