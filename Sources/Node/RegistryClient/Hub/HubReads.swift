import ChunkCore
import HTTPTransfer
import LinuxSystem
import OCISpec
import Synchronization

/// The request for one file of a commit.
struct HubRead: Sendable {
    var call: RegistryCall
    let key: RedirectCache.Key
    let size: UInt64

    /// `id` is the file's digest or git id. Redirects are remembered under it, so that they outlive a commit.
    init(
        _ path: String, id: String, isInGit: Bool = false, size: UInt64, at commit: String, _ access: HubAccess
    ) throws(RegistryError) {
        let repository: String = access.reference.repository
        let url: HTTPURL = try RegistryError.wrapping(access.reference) { () throws(OCISpecError) in
            try access.endpoint.file(path, at: commit, of: repository)
        }
        var call: RegistryCall = access.call(url, .range)
        key = RedirectCache.Key(endpoint: call.endpoint, target: "\(access.endpoint)/\(repository)@\(id)")
        (call.bufferSize, call.total, call.redirectKey) = (.blob, nil, key)
        // The files in git are small, and the Hub serves them itself.
        call.resolvesWhole = !isInGit
        (self.call, self.size) = (call, size)
    }

    init(_ file: HubFile, at commit: String, _ access: HubAccess) throws(RegistryError) {
        let id: String = file.gitID ?? file.digest?.hex ?? "\(commit)/\(file.path)"
        try self.init(file.path, id: id, isInGit: file.gitID != nil, size: file.size, at: commit, access)
    }

    func stream(
        _ progress: RangeProgress, bypassingCaches: Bool, _ client: RegistryClient
    ) async throws(RegistryError) -> RangeResult {
        var call: RegistryCall = call
        if bypassingCaches { (call.headers, call.reusesRedirect) = ([("Cache-Control", "no-cache")], false) }
        let target: BlobTarget = BlobTarget(key: key, spooledSize: size, bypassesCaches: bypassingCaches)
        return try await client.readRange(call, target, progress, attempts: client.configuration.retry.maxAttempts)
    }

    /// Reads a range into memory, unverified. Unless `isGranted`, the Hub itself is asked, so that success proves access.
    func bytes(_ range: Range<UInt64>, _ client: RegistryClient) async throws(RegistryError) -> [UInt8] {
        if range.isEmpty { return [] }
        let bytes: Mutex<[UInt8]> = Mutex([])
        let progress: RangeProgress = RangeProgress(RangeReader(wanted: range, totalSize: size)) { piece in
            bytes.withLock { $0.append(contentsOf: piece) }
            return .continue
        }
        var call: RegistryCall = call
        call.reusesRedirect = call.hub?.isGranted == true && call.headers.isEmpty
        // No temporary copy is ever stored under this key.
        let direct: RedirectCache.Key = RedirectCache.Key(endpoint: key.endpoint, target: key.target + " direct")
        let target: BlobTarget = BlobTarget(key: direct, spooledSize: nil, bypassesCaches: false)
        _ = try await awaitingCache(client) { () throws(RegistryError) in
            try await client.readRange(call, target, progress, attempts: client.configuration.retry.maxAttempts)
        }
        return bytes.withLock { $0 }
    }

    /// Repeats a read for as long as a proxy is filling its cache, if the caller has the time.
    func awaitingCache(
        _ client: RegistryClient, _ read: () async throws(RegistryError) -> RangeResult
    ) async throws(RegistryError) -> RangeResult {
        let end: ContinuousClock.Instant = .now + client.longWait
        while true {
            let warmed: Int = client.blobs.withLock { $0.warmed }
            do throws(RegistryError) { return try await read() } catch {
                guard call.hub?.waitsForRateLimit == true, [.unreachable, .circuitOpen].contains(error.code),
                    RegistryClient.retriesEnd == nil, ContinuousClock.now < end,
                    await client.waitForCache(at: [call.endpoint], warmed: warmed)
                else { throw Task.isCancelled ? .cancellation : error }
            }
        }
    }
}

/// Files of the Hub as blobs.
extension RegistryClient {
    func hubLocation(of digest: Digest, in reference: Reference) async throws(RegistryError) -> HubLocation {
        guard let location = await configuration.hub.records.location(of: digest, in: reference.name) else {
            throw RegistryError(.notFound, "no known revision of \(reference.name) has the file \(digest)")
        }
        return location
    }

    /// `blobRange` for the Hub.
    func hubRange(
        _ digest: Digest, of reference: Reference, _ progress: RangeProgress, priority: TransferPriority,
        control: TransferControl?, bypassingCaches: Bool, waits: Bool
    ) async throws(RegistryError) -> RangeResult {
        let location: HubLocation = try await hubLocation(of: digest, in: reference)
        let cached: [UInt8]? = location.gitID.flatMap { hub.smallFiles[SmallFileBundle.key($0, in: reference.name)] }
        guard cached == nil, let path = location.path else {
            let bytes: [UInt8] = cached ?? HubSnapshot.addedFile(ofSize: location.size, at: location.commit)
            guard progress.rest.upperBound <= bytes.count else {
                throw RegistryError(.sizeMismatch, "bytes \(progress.rest) of a file of \(bytes.count) bytes")
            }
            try await progress.copy(control: control) { rest throws(RegistryError) in
                Array(bytes[Int(rest.lowerBound)..<Int(rest.upperBound)].prefix(64 << 10))
            }
            return RangeResult(host: reference.registry, exchanges: 0, isRangeIgnored: false)
        }
        var access: HubAccess = try await hubAccess(to: reference, at: location)
        if requester == nil, configuration.actsForNode, let lent: HubToken = hub.lent.token(for: digest, access) {
            (access.token, access.fallbacks) = (lent, [access.token] + access.fallbacks)
        }
        access.waitsForRateLimit = waits
        var read: HubRead = try HubRead(
            path, id: location.gitID ?? digest.hex, isInGit: location.gitID != nil, size: location.size,
            at: location.commit, access)
        (read.call.priority, read.call.control) = (priority, control)
        if priority == .bulk, !bypassingCaches, let span: BlobSpool = span(with: progress.rest, of: read) {
            // After a failure, the rest is requested by itself.
            if (try? await span.read(progress, control: control)) != nil {
                return RangeResult(host: access.endpoint.origin.authority, exchanges: 0, isRangeIgnored: false)
            }
        }
        return try await read.awaitingCache(self) { () throws(RegistryError) in
            try await read.stream(progress, bypassingCaches: bypassingCaches, self)
        }
    }

    /// Records where the files of a Hub model are. `gitIDs` is nil if the list does not come from the Hub just now.
    func record(_ list: FileList, of reference: Reference, gitIDs: [Digest: String]?) async {
        guard let snapshot = HubSnapshot(annotations: list.annotations), snapshot.repository == reference.repository
        else { return }
        let settings: HubConfiguration = configuration.hub
        let endpoint: String? = requester(for: reference.name)?.credentials.hubEndpoint
            .flatMap { settings.isEndpoint($0) ? nil : HubEndpoint($0)?.description }
        var locations: [String: HubLocation] = [:]
        for file in list.files {
            locations[file.digest.hex] = HubLocation(
                endpoint: endpoint, commit: snapshot.commit, path: snapshot.publishedPath(of: file), size: file.size,
                gitID: gitIDs?[file.digest])
        }
        await settings.records.record(locations, in: reference.name, replacing: gitIDs != nil)
    }
}
