import ChunkCore
import HTTPTransfer
import Integrity
import OCISpec

/// A manifest or index as the registry keeps it, verified against its digest.
package struct FetchedManifest: Sendable {
    /// Media type, digest and size; the digest is computed from `bytes`, never taken from a header.
    package let descriptor: Descriptor
    package let bytes: [UInt8]
    package let document: ManifestDocument

    /// Replaces the request for a manifest that an image index names.
    package typealias Source = @Sendable (Reference) async throws(RegistryError) -> FetchedManifest
}

extension FetchedManifest {
    /// - Parameter mediaType: nil to take it from the document.
    package init(_ bytes: [UInt8], mediaType: String?) throws(RegistryError) {
        let (document, type): (ManifestDocument, String) = try OCIJSON.document(bytes, mediaType: mediaType)
        let descriptor = Descriptor(mediaType: type, digest: SHA256.hash(bytes), size: UInt64(bytes.count))
        self.init(descriptor: descriptor, bytes: bytes, document: document)
    }
}

extension RegistryClient {
    /// The descriptor that the registry gives for the reference now. The request is HEAD, and GET if the answer to HEAD
    /// is incomplete.
    package func resolve(_ reference: Reference) async throws(RegistryError) -> Descriptor {
        if !reference.isInRegistry || reference.selection != .all { return try await manifest(reference).descriptor }
        if let client = try exclusiveClient(for: reference) { return try await client.resolve(reference) }
        let found: Descriptor = try await overEndpoints(reference.registry, resolving: reference.digest == nil) {
            (endpoint, attempts) throws(RegistryError) in
            if let found = try await head(reference, endpoint, attempts: attempts) { return found }
            return try await fetchManifest(reference, endpoint, attempts: attempts).descriptor
        }
        visibility?.endReports(in: reference)
        return found
    }

    /// The descriptor from a HEAD request; nil when the answer is incomplete or the registry does not allow HEAD.
    func head(
        _ reference: Reference, _ endpoint: Endpoint, attempts: Int
    ) async throws(RegistryError) -> Descriptor? {
        let head: ResponseHead
        do throws(RegistryError) {
            let call = try manifestCall(reference, endpoint, .head)
            head = try await document(call, attempts: attempts, limit: 0).result.head
        } catch {
            if error.code == .unexpectedStatus { return nil }
            throw error
        }
        guard let digest = head.first("Docker-Content-Digest").flatMap({ Digest($0) }),
            let type = head.first("Content-Type").flatMap({ MediaTypes.essence(of: $0) }),
            MediaTypes.acceptedManifests.contains(type), let size = head.contentLength,
            (1...UInt64(Limits.maxManifestSize)).contains(size)
        else { return nil }
        if let expected = reference.digest, expected != digest {
            throw RegistryError(.digestMismatch, "\(reference): the registry returned \(digest)")
        }
        return Descriptor(mediaType: type, digest: digest, size: size)
    }

    /// The manifest or index that a reference stands for, verified. For other origins and for a selection it is generated.
    package func manifest(_ reference: Reference) async throws(RegistryError) -> FetchedManifest {
        try await origin(reference).manifest(reference, self)
    }

    func registryManifest(_ reference: Reference) async throws(RegistryError) -> FetchedManifest {
        guard reference.selection == .all else { return try await selectedManifest(reference) }
        let fetched: FetchedManifest = try await (exclusiveClient(for: reference) ?? self).published(reference)
        visibility?.endReports(in: reference)
        // Indexes are looked up under that digest, so a forged one could borrow a private artifact's.
        if case .manifest(let manifest) = fetched.document, manifest.selectedFrom != nil {
            throw RegistryError(
                .invalidDocument, "\(reference): the annotation \(ModelAnnotations.selectedFrom) is reserved")
        }
        await keepRequestCredential(for: reference.byDigest(fetched.descriptor.digest))
        return fetched
    }

    private func published(_ reference: Reference) async throws(RegistryError) -> FetchedManifest {
        try await overEndpoints(reference.registry, resolving: reference.digest == nil) {
            (endpoint, attempts) throws(RegistryError) in
            try await fetchManifest(reference, endpoint, attempts: attempts)
        }
    }

    /// The image manifest for a platform. If the reference stands for an image index, the manifest is chosen from it. A
    /// plain manifest is returned whatever its platform.
    package func imageManifest(
        _ reference: Reference, platform: Platform
    ) async throws(RegistryError) -> (descriptor: Descriptor, manifest: Manifest, bytes: [UInt8]) {
        try await imageManifest(in: try await manifest(reference), of: reference, platform: platform)
    }

    /// The same, given the manifest or index that the reference names.
    package func imageManifest(
        in named: FetchedManifest, of reference: Reference, platform: Platform,
        from source: FetchedManifest.Source? = nil
    ) async throws(RegistryError) -> (descriptor: Descriptor, manifest: Manifest, bytes: [UInt8]) {
        var fetched: FetchedManifest = named
        if case .index(let index) = fetched.document {
            fetched = try await image(in: index, of: reference, platform: platform, from: source)
        }
        guard case .manifest(let manifest) = fetched.document else {
            throw RegistryError(.invalidDocument, "\(reference): an image index inside an image index")
        }
        return (fetched.descriptor, manifest, fetched.bytes)
    }

    func manifestCall(
        _ reference: Reference, _ endpoint: Endpoint, _ method: TransferRequest.Method
    ) throws(RegistryError) -> RegistryCall {
        let repository = endpoint.repository(reference.repository)
        guard let url = endpoint.url("\(repository)/manifests/\(reference.target)") else {
            throw RegistryError(.configuration, "no URL for \(reference)")
        }
        return RegistryCall(
            method: method, endpoint: endpoint, chain: RedirectPolicy(start: url, endpoint: endpoint.origin),
            headers: [("Accept", MediaTypes.acceptedManifests.joined(separator: ", "))],
            scopes: ["repository:\(repository):pull"], operation: .manifest)
    }

    func fetchManifest(
        _ reference: Reference, _ endpoint: Endpoint, attempts: Int
    ) async throws(RegistryError) -> FetchedManifest {
        let call = try manifestCall(reference, endpoint, .get)
        let result = try await document(call, attempts: attempts, limit: Limits.maxManifestSize).result
        let digest = SHA256.hash(result.body)
        if let expected = reference.digest, expected != digest {
            throw RegistryError(.digestMismatch, "manifest of \(reference) hashes to \(digest)")
        }
        // For a tag, only this header says which manifest the registry means to send. For a digest, it adds nothing.
        if let said = result.head.first("Docker-Content-Digest"), Digest(said) != digest {
            throw RegistryError(
                .digestMismatch,
                "manifest of \(reference) hashes to \(digest), the registry reports \(OCISpecError.quote(said))")
        }
        let type = result.head.first("Content-Type").flatMap { MediaTypes.essence(of: $0) }
        let known = type.flatMap { MediaTypes.acceptedManifests.contains($0) ? $0 : nil }
        let (document, mediaType) = try OCIJSON.document(result.body, mediaType: known)
        return FetchedManifest(
            descriptor: Descriptor(mediaType: mediaType, digest: digest, size: UInt64(result.body.count)),
            bytes: result.body, document: document)
    }

    // MARK: Sizes

    /// The size of a blob in bytes, as the registry reports it; throws `unexpectedStatus` when it reports none. A
    /// client that gets an answer may also pull the blob.
    package func blobSize(_ digest: Digest, of reference: Reference) async throws(RegistryError) -> UInt64 {
        try await origin(reference).size(of: digest, in: reference, self)
    }

    func registryBlobSize(_ digest: Digest, of reference: Reference) async throws(RegistryError) -> UInt64 {
        if let client = try exclusiveClient(for: reference) { return try await client.blobSize(digest, of: reference) }
        return try await overEndpoints(reference.registry) { (endpoint, attempts) throws(RegistryError) in
            let repository = endpoint.repository(reference.repository)
            guard let url = endpoint.url("\(repository)/blobs/\(digest)") else {
                throw RegistryError(.configuration, "no URL for blob \(digest) of \(reference.name)")
            }
            // A cold pull-through cache may download the whole blob to answer a HEAD, and then again for the GET.
            var call = RegistryCall(
                method: endpoint.isMirror ? .get : .head, endpoint: endpoint,
                chain: RedirectPolicy(start: url, endpoint: endpoint.origin),
                scopes: ["repository:\(repository):pull"], operation: .blob)
            if endpoint.isMirror { call.range = 0..<1 }
            let result: CallResult = try await retrying(attempts: attempts) { [call] () throws(CallFailure) in
                let sink = TransferSink(
                    head: { .collect(limit: $0.status < 300 ? 1 : 16_384, truncating: true) }, body: { _ in .stop })
                return try await perform(call, sink: sink)
            }
            let head: ResponseHead = result.result.head
            guard head.status == 200 || endpoint.isMirror && head.status == 206 else { throw statusError(call, result) }
            let reported: UInt64? =
                head.status == 200
                ? head.contentLength : head.first("Content-Range").flatMap { ContentRange($0)?.totalSize }
            guard let size = reported else {
                throw RegistryError(.unexpectedStatus, "\(endpoint.origin) does not report the size of blob \(digest)")
            }
            return size
        }
    }

    // MARK: Pages and reachability

    /// The target of `Link: <URL>; rel="next"` (RFC 8288), nil without one.
    static func nextPage(_ head: ResponseHead, _ url: HTTPURL) -> HTTPURL? {
        nextPageTarget(head).flatMap { try? url.resolving($0) }
    }

    /// The same target as it is written.
    package static func nextPageTarget(_ head: ResponseHead) -> Substring? {
        guard let link = head.first("Link"), link.contains("rel=\"next\"") || link.contains("rel=next"),
            let open = link.firstIndex(of: "<"), let close = link[open...].firstIndex(of: ">")
        else { return nil }
        return link[link.index(after: open)..<close]
    }

    /// Sends `GET /v2/` to the registry itself, with authentication. For diagnosis.
    package func ping(registry: String) async throws(RegistryError) {
        try await ping(try await origin(of: registry))
    }
}
