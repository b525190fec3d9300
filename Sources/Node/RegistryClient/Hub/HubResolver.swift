import ChunkCore
import Concurrency
import HTTPTransfer
import Integrity
import OCISpec

/// Turns a revision of a Hub repository into a manifest.
struct HubResolver: Sendable {
    /// Bytes that are read from each file that proves access.
    private static let sampleSize: UInt64 = 1024

    let client: RegistryClient
    let access: HubAccess

    private var reference: Reference { access.reference }

    /// Succeeds only if `access` may download the model now, whatever this node has cached.
    func manifest() async throws(RegistryError) -> FetchedManifest {
        let revision: HubRevision = try await self.revision()
        let commit: String = revision.commit
        let listing: HubListing = try await self.listing(of: revision)
        let selected: [HubFile] = try RegistryError.wrapping(reference) { () throws(OCISpecError) in
            try listing.selected(by: reference.selection)
        }
        let witnesses: [HubFile] = listing.witnesses(for: selected)
        let isPublic: Bool = try await self.isPublic(revision, witnesses.first)
        let secret: Digest? = isPublic ? nil : try await self.secret(witnesses, at: commit)
        let small: [String: FileContent] = try await client.smallFiles(
            among: selected, at: commit, access, secret: secret)
        let files: [FileList.File] = try selected.map { file throws(RegistryError) in try entry(for: file, small) }
        let refs: [String] = reference.cacheRef.map { [$0] } ?? []
        let list: FileList = try self.list(files, at: commit, secret, refs: refs)
        var fetched: FetchedManifest = try FetchedManifest(list)
        if let pinned = reference.digest, pinned != fetched.descriptor.digest {
            func matching(_ secret: Digest?) throws(RegistryError) -> FetchedManifest? {
                for form in [refs, nil] {
                    let manifest = try FetchedManifest(try self.list(files, at: commit, secret, refs: form))
                    if manifest.descriptor.digest == pinned { return manifest }
                }
                return nil
            }
            var found: FetchedManifest? = try matching(secret)
            // The repository may have been gated or opened since the digest was pinned.
            if found == nil { found = try matching(isPublic ? try await self.secret(witnesses, at: commit) : nil) }
            guard let found else {
                throw RegistryError(
                    .digestMismatch,
                    "\(reference.name) at commit \(commit) has the digest \(fetched.descriptor.digest), expected "
                        + "\(pinned). Use the commit, patterns and layout with which the digest was printed")
            }
            fetched = found
        }
        let gitIDs: [Digest: String] = Dictionary(small.map { ($0.value.digest, $0.key) }) { first, _ in first }
        await client.record(list, of: reference, gitIDs: gitIDs)
        await client.keepRequestToken(of: access)
        await client.visibility?.note(
            isPublic ? .anonymous : .restricted, on: reference.byDigest(fetched.descriptor.digest))
        return fetched
    }

    /// The manifest of one large file, as `manifest` would give it for a reference that selects only this file.
    func manifest(of grant: HubGrant) async throws(RegistryError) -> FetchedManifest {
        var secret: Digest?
        if !grant.isPublic {
            let name: String = "\(access.endpoint)/\(reference.repository)@\(grant.commit)/\(grant.file.path)"
            secret = client.hub.secrets[name]
            if secret == nil {
                let derived: Digest = try await self.secret([grant.file], at: grant.commit)
                client.hub.secrets.store(derived, bytes: 64 + name.utf8.count, for: name)
                secret = derived
            }
        }
        let list: FileList = try self.list([try entry(for: grant.file, [:])], at: grant.commit, secret)
        let fetched: FetchedManifest = try FetchedManifest(list)
        await client.record(list, of: reference, gitIDs: [:])
        await client.visibility?.note(
            grant.isPublic ? .anonymous : .restricted, on: reference.byDigest(fetched.descriptor.digest))
        return fetched
    }

    private func entry(for file: HubFile, _ small: [String: FileContent]) throws(RegistryError) -> FileList.File {
        let subject: String = "\(reference.name): file \(OCISpecError.quote(path: file.path))"
        switch file.content {
        case .lfs(let digest): return FileList.File(path: file.path, size: file.size, digest: digest)
        case .hidden: throw RegistryError(.unauthorized, "\(subject) cannot be verified: the listing hides its SHA-256")
        case .xet: throw RegistryError(.malformedResponse, "\(subject) cannot be verified: it has no SHA-256")
        case .git(let id):
            guard let content = small[id], content.size == file.size else {
                throw RegistryError(.sizeMismatch, "\(subject) does not have its listed size of \(file.size) bytes")
            }
            return FileList.File(path: file.path, size: file.size, digest: content.digest)
        }
    }

    private func list(
        _ files: [FileList.File], at commit: String, _ secret: Digest?, refs: [String]? = []
    ) throws(RegistryError) -> FileList {
        try RegistryError.wrapping(reference) { () throws(OCISpecError) in
            try HubSnapshot(repository: reference.repository, commit: commit, layout: reference.selection.layout)
                .list(files, access: secret, refs: refs) { SHA256.hash($0) }
        }
    }

    // MARK: Listing

    private func get<Value: Decodable>(_ url: HTTPURL, limit: Int) async throws(RegistryError) -> (Value, ResponseHead)
    {
        let result: TransferResult = try await document(access.call(url, .manifest), limit: limit)
        do throws(RegistryError) { return (try OCIJSON.decode(Value.self, from: result.body), result.head) } catch {
            throw RegistryError(
                error.code, "\(reference.name): invalid response from \(url.redacted): \(error.message)")
        }
    }

    /// A proxy that answers a ping, and yet lets this time out, is filling its cache. It gets the time of a cold registry.
    private func document(_ call: RegistryCall, limit: Int) async throws(RegistryError) -> TransferResult {
        do throws(RegistryError) {
            return try await client.document(call, attempts: client.configuration.retry.maxAttempts, limit: limit)
                .result
        } catch {
            guard error.transfer == .firstByteTimeout, RegistryClient.retriesEnd == nil else { throw error }
            do throws(RegistryError) { try await client.ping(call.endpoint) } catch let silence {
                guard let status: Int = silence.status, status < 500 else { throw error }
            }
            var patient: RegistryCall = call
            (patient.firstByte, patient.total, patient.priority) = (client.longWait, nil, .warming)
            return try await client.document(patient, attempts: 1, limit: limit).result
        }
    }

    private func revision() async throws(RegistryError) -> HubRevision {
        let wanted: String = reference.tag ?? Reference.defaultRevision
        let url: HTTPURL = try RegistryError.wrapping(reference) { () throws(OCISpecError) in
            try access.endpoint.revision(wanted, of: reference.repository)
        }
        let (found, _): (HubRevision, ResponseHead) = try await get(url, limit: HubRevision.maxBytes)
        guard !HubRevision.isGitID(wanted) || wanted == found.commit else {
            throw RegistryError(.digestMismatch, "\(reference.name): requested commit \(wanted), got \(found.commit)")
        }
        return found
    }

    private func listing(of revision: HubRevision) async throws(RegistryError) -> HubListing {
        let commit: String = revision.commit
        let first: HTTPURL = try RegistryError.wrapping(reference) { () throws(OCISpecError) in
            try access.endpoint.tree(commit, of: reference.repository)
        }
        if let known = client.hub.listings[first.description] { return known }
        var listing: HubListing = HubListing()
        var next: HTTPURL? = first
        while let url = next {
            let (page, head): ([HubListing.Entry], ResponseHead) = try await get(url, limit: HubListing.maxPageBytes)
            next = try RegistryError.wrapping(reference) { () throws(OCISpecError) in
                try listing.add(page: page)
                return try access.endpoint.page(after: url, links: head.values("Link"))
            }
        }
        try RegistryError.wrapping(reference) { () throws(OCISpecError) in try listing.require(revision.paths) }
        // A masked listing would be useless to a later requester that has access.
        if !listing.files.contains(where: { $0.content == .hidden }) {
            let bytes: Int = 2 * listing.pathBytes + 256 * listing.files.count
            client.hub.listings.store(listing, bytes: bytes, for: first.description)
        }
        return listing
    }

    // MARK: Access

    /// Whether anyone may download the files. A mirror may need credentials for a model that it describes as public.
    private func isPublic(_ revision: HubRevision, _ witness: HubFile?) async throws(RegistryError) -> Bool {
        guard revision.isRestricted != true, let witness,
            client.configuration.host(access.endpoint.origin.authority).clientCertificateFile == nil
        else { return false }
        if access.token == nil, revision.isRestricted == false { return true }
        let anonymous: HubAccess = HubAccess(endpoint: access.endpoint, reference: reference)
        do throws(RegistryError) {
            _ = try await HubRead(witness, at: revision.commit, anonymous).bytes(0..<1, client)
            return true
        } catch {
            // A guess after a temporary failure would give this node another digest than its peers.
            if [.cancelled, .unreachable, .rateLimited, .serverError, .circuitOpen].contains(error.code) {
                throw error
            }
            return false
        }
    }

    /// A hash of bytes that the listing does not reveal. They come from the middle of each file, since models of one
    /// architecture have the same headers.
    private func secret(_ witnesses: [HubFile], at commit: String) async throws(RegistryError) -> Digest {
        let samples: [[UInt8]] = try await witnesses.concurrentMap { file throws(RegistryError) in
            let count: UInt64 = min(file.size, Self.sampleSize)
            let start: UInt64 = (file.size - count) / 2
            return try await HubRead(file, at: commit, access).bytes(start..<start + count, client)
        }
        return SHA256.hash(Array("chunkd hub access 1\0\(commit)".utf8) + samples.joined())
    }
}
