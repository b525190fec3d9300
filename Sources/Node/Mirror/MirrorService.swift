import AgentTelemetry
import ChunkCore
import Cluster
import Concurrency
import Downloads
import HTTPServing
import HTTPTransfer
import LinuxSystem
import Logging
import OCISpec
import RegistryClient
import Synchronization
import Telemetry

/// Answers containerd's requests for OCI images: docs/internals/formats/containerd.md, "The mirror". Thread-safe; never
/// blocks.
///
/// The mirror refuses at once what it cannot do, and containerd goes on to the registry. Only a member that forges
/// pieces can make a pull fail, once.
final class MirrorService: HTTPResponder {
    struct Dependencies: Sendable {
        let registries: Set<String>
        let accesses: MirrorAccesses
        let cache: BlobCache
        let records: SharedImageRecords
        /// For reading, writing and hashing blobs.
        let disk: WorkQueue
        let cluster: ClusterNode?
        let sharing: SharingPolicy
        let engine: DownloadEngine
        let spools: SpoolTable
        let meter: DownloadMeter
        let metrics: AgentMetrics
        let mirrorMetrics: MirrorMetrics
        let logger: Logger
        var outages: MirrorOutages?
        /// Whether the clients are programs in pods, and not containerd. See `PodMirror`.
        var isForPods = false
    }

    let dependencies: Dependencies
    /// The part of `dependencies.registries` that callers may name.
    let served: Mutex<Set<String>> = Mutex([])
    let imageTable = Mutex(MirrorImageTable())
    let downloads: MirrorDownloads
    /// Notes on manifests, for the container images that chunksnap asks for.
    let manifests = ManifestNotes()
    /// Takes in the images of an earlier process. Requests wait for it.
    let restoring: Mutex<Task<Void, Never>?> = Mutex(nil)
    /// Asks the registries about those of them that are not known to be public.
    let reviewing: Mutex<Task<Void, Never>?> = Mutex(nil)
    let pullObserver: Mutex<MirrorObserver?> = Mutex(nil)
    /// The manifests of the tags that were just resolved. Each serves only the access that has requested it.
    let earlyManifests = EarlyRequests<EarlyManifest, FetchedManifest>(lifetime: .seconds(5))
    /// When the last request for a manifest or a blob arrived.
    let lastRequest: Mutex<ContinuousClock.Instant?> = Mutex(nil)
    let isStopped = Atomic(false)
    let clientSpace: ClientSpace
    /// The owner of the blobs that this service shares with peers.
    let sharedStore: any StoredParts.Store
    /// Pieces in flight beyond the first of each blob: 64 MiB of memory.
    let extraPieces = SharedAllowance(16)
    private let start = ContinuousClock.now

    init(_ dependencies: Dependencies) {
        self.dependencies = dependencies
        downloads = MirrorDownloads(dependencies)
        clientSpace = ClientSpace(dependencies)
        sharedStore = dependencies.isForPods ? BlobCacheAlias(dependencies.cache) : dependencies.cache
        dependencies.mirrorMetrics.cacheBytes.set(dependencies.cache.bytes)
    }

    /// Monotonic time since this service was made.
    var now: Duration { ContinuousClock.now - start }

    func respond(to call: ServerRequest) async -> ServerResponse {
        await restoring.withLock { $0 }?.value
        if let token = MirrorToken.answer(to: call) { return token }
        let request: MirrorRequest
        do throws(MirrorRefusal) {
            request = try MirrorRequest(
                method: call.method, target: call.target, registries: served.withLock { $0 }, resolvesTags: true)
        } catch {
            return refuse(.other, error.rawValue, status: error.status)
        }
        if request.subject != .base { lastRequest.withLock { $0 = .now } }
        switch request.subject {
        case .base:
            count(.base, .ok)
            return ServerResponse(200, headers: [("Content-Type", "application/json")], body: .bytes(Array("{}".utf8)))
        case .manifest(let reference):
            guard let access = access(reference, call) else { return refuse(.manifest, .denied) }
            if reference.digest == nil { return await tag(reference, access, isHead: request.isHead) }
            return await manifest(reference, access, isHead: request.isHead)
        case .blob(let digest, let reference):
            guard let access = access(reference, call) else { return refuse(.blob, .denied) }
            return await blob(digest, reference, access, call, isHead: request.isHead)
        }
    }

    /// The client's access to the registry. Nil when its credentials have no known form.
    func access(_ reference: Reference, _ call: ServerRequest, mayBeNode: Bool = true) -> MirrorAccess? {
        let key: String? = call.field(RegistryHosts.Host.keyHeader.lowercased())
        guard let value = MirrorToken.authorization(of: call) else {
            var access: MirrorAccess = dependencies.accesses.access(
                reference.registry, showing: nil, key: key, mayBeNode: mayBeNode)
            access.challenge = MirrorToken.challenge(for: call)
            return access
        }
        return RegistryCredential(basicAuthorization: value).map {
            dependencies.accesses.access(reference.registry, showing: $0, key: key)
        }
    }

    // MARK: - Manifests

    /// Gives the manifest from the registry or one of its mirrors, or during an outage from the cluster.
    func manifest(_ reference: Reference, _ access: MirrorAccess, isHead: Bool = false) async -> ServerResponse {
        if !isHead, let answer = await recordedDocument(reference, access) { return answer }
        let found: FetchedManifest
        do throws(RegistryError) {
            if let early = await earlyManifests.take(EarlyManifest(access: access.id, image: reference)) {
                found = try early.get()
            } else if dependencies.outages?.isEnabled == true {
                found = try await Self.promptly(reference) { try await access.client.manifest(reference) }
            } else {
                found = try await access.client.manifest(reference)
            }
        } catch {
            let recovered = await recover(from: error, reference, access, isHead: isHead) {
                await manifest(reference, access, isHead: isHead)
            }
            if let recovered { return recovered }
            var answer = refuse(.manifest, error, reference, access)
            if answer.status == 502 { answer.reason = reason(for: error, "get the manifest from", reference) }
            return answer
        }
        let consent: Consent = await consent(to: reference, access)
        if [.refused, .unknown].contains(consent), let answer = askForCredentials(access) { return answer }
        if consent == .given {
            await noteAccepted(reference, as: RecordedImage(found.descriptor, document: found.bytes), access)
        }
        await note(found, of: reference, access, consent)
        return response(to: found.descriptor, found.bytes)
    }

    /// A client that has the registry's consent has proved its right to the rest of the repository.
    /// - Parameter recorded: the image's record, if that stands in for the registry.
    func note(
        _ found: FetchedManifest, of reference: Reference, _ access: MirrorAccess, _ consent: Consent,
        recorded: RecordedImage? = nil
    ) async {
        if consent == .given { imageTable.withLock { $0.grant(access, reference, now: now) } }
        manifests.note(found)
        if case .manifest(let manifest) = found.document {
            await noteVisibility(of: reference, access, consent)
            await note(manifest, found, reference, access, consent)
        }
        await notePull(of: reference, found, access, consent, recorded: recorded)
    }

    /// - Parameter bytes: nil for the response to HEAD.
    func response(to document: Descriptor, _ bytes: [UInt8]? = nil) -> ServerResponse {
        count(.manifest, .ok)
        let headers = [("Content-Type", document.mediaType), ("Docker-Content-Digest", "\(document.digest)")]
        guard let bytes else { return ServerResponse(200, headers: headers + [("Content-Length", "\(document.size)")]) }
        return ServerResponse(200, headers: headers, body: .bytes(bytes))
    }

    private func noteVisibility(of image: Reference, _ access: MirrorAccess, _ consent: Consent) async {
        guard !access.isNode, consent != .reported else { return }
        let isRestricted: Bool = imageTable.withLock { $0.isRestricted(image, now: now) }
        await access.client.visibility?.note(
            access.isAnonymous ? ImageVisibility.Verdict(anonymous: consent) : isRestricted ? .restricted : .untested,
            on: image)
    }

    private func note(
        _ manifest: Manifest, _ found: FetchedManifest, _ reference: Reference, _ access: MirrorAccess,
        _ consent: Consent
    ) async {
        let sharing: SharingPolicy.Sharing? = await dependencies.sharing.sharing(
            of: reference.name, manifest: found.bytes
        ) {
            await Self.isPublic(reference, access, consent)
        }
        var image = MirrorImageTable.Image(
            manifest, bytes: found.bytes, of: reference, sharing: dependencies.cluster == nil ? nil : sharing)
        image.isReported = consent == .reported
        guard !image.blobs.isEmpty else { return }
        for old in imageTable.withLock({ $0.note(image, now: now) }) {
            withdraw(old)
            await forget(old.manifest)
        }
        guard image.sharing != nil else { return }
        if !image.isReported { await remember(image, manifest: found.bytes) }
        await shareBlobs(of: image.manifest)
    }

    private static func isPublic(_ reference: Reference, _ access: MirrorAccess, _ consent: Consent) async -> Bool {
        if consent == .reported { return true }
        if access.isNode { return await access.client.isAnonymous(reference) }
        if access.isAnonymous { return consent == .given }
        // Credentials may have been sent although none are needed.
        return access.client.visibility == nil ? false : await access.client.isServedAnonymously(reference)
    }

    // MARK: - Blobs

    func blob(
        _ digest: Digest, _ reference: Reference, _ access: MirrorAccess, _ call: ServerRequest, isHead: Bool
    ) async -> ServerResponse {
        var access = access
        var image: MirrorImageTable.Image? = imageTable.withLock {
            $0.isGranted(access, reference, now: now) ? $0.image(of: reference, with: digest, now: now) : nil
        }
        if let recorded = recordedImage(with: digest, at: reference, access) {
            image = imageTable.withLock {
                $0.image(of: reference, with: digest, now: now) ?? $0[recorded.descriptor.digest]
            }
        } else if let answer = askIfRecordedAsPrivate(digest, at: reference, access) {
            return answer
        } else if let known = image, await needsGrant(for: digest, of: known, access) {
            image = nil
        }
        if image == nil, let reported = reportedImage(with: digest, at: reference, access) {
            image = reported
            access = dependencies.accesses.access(reference.registry, showing: nil, mayBeNode: false)
        }
        var said: UInt64?
        if image == nil {
            // A client that may ask for the blob's size may have the blob.
            do throws(RegistryError) { said = try await access.client.blobSize(digest, of: reference) } catch {
                return refuse(.blob, error, reference, access)
            }
            // Another mirror may have answered, which says nothing about the credentials or other blobs.
            let isRegistry: Bool = !access.client.hasMirrors(reference.registry)
            // This may be a pull's first request, if containerd has the manifest and does not show the mirror its tags.
            if isRegistry, let credential = access.credential {
                await access.client.pullCredentials?.store(credential, for: reference)
            }
            await note(digest, in: reference)
            image = imageTable.withLock { [access] imageTable in
                if isRegistry {
                    imageTable.grant(access, reference, now: now)
                    imageTable.grantBlobs(access, reference, now: now)
                }
                return imageTable.image(of: reference, with: digest, now: now)
            }
        }
        let size = image?.blobs.first { $0.digest == digest }?.size ?? said ?? 0
        guard size > 0, said == nil || said == size else { return refuse(.blob, .size) }
        let asked = call.field("range").flatMap { RequestedRange($0) }
        guard let range = asked.map({ $0.range(of: size) }) ?? 0..<size else {
            count(.blob, .range)
            return ServerResponse(416, headers: [("Content-Range", "bytes */\(size)")])
        }
        var answer = ServerResponse(
            asked == nil ? 200 : 206,
            headers: [
                ("Content-Type", "application/octet-stream"), ("Docker-Content-Digest", digest.description),
                ("Accept-Ranges", "bytes"),
            ])
        if asked != nil {
            answer.headers.append(("Content-Range", "bytes \(range.lowerBound)-\(range.upperBound - 1)/\(size)"))
        }
        if isHead {
            answer.headers.append(("Content-Length", String(range.count)))
        } else {
            do throws(MirrorDownloads.Refusal) {
                let blob = Descriptor(mediaType: "", digest: digest, size: size)
                let body = try await body(
                    range, BlobRequest(blob: blob, image: image, reference: reference, access: access))
                answer.body = .stream(body, length: UInt64(range.count))
                await keyRecorder(access, reference)?.noteServed(digest)
                if ParallelRanges.areAvoidable(range: call.field("range"), userAgent: call.field("user-agent")) {
                    answer.headers.append(("Transfer-Encoding", "chunked"))
                }
            } catch {
                if case .failed(.denied) = error, access.credential != nil {
                    await noteRefused(reference, .unauthorized, access)
                }
                guard let config = await config(digest, of: image, access), config.count == size else {
                    return refuse(.blob, error.reason, status: error.status)
                }
                answer.body = .bytes(Array(config[Int(range.lowerBound)..<Int(range.upperBound)]))
            }
        }
        count(.blob, .ok)
        return answer
    }

    /// Whether a login that has shown only a manifest asks for a cached blob. A download uses the caller's own credentials.
    private func needsGrant(for digest: Digest, of image: MirrorImageTable.Image, _ access: MirrorAccess) async -> Bool
    {
        // A pod could also get the blob from peers, or from another pod's download.
        if dependencies.isForPods {
            return !imageTable.withLock { $0.areBlobsGranted(access, image.repository, now: now) }
        }
        guard access.credential != nil, dependencies.cache.has(digest),
            !imageTable.withLock({ $0.areBlobsGranted(access, image.repository, now: now) })
        else { return false }
        return await access.client.visibility?.verdict(on: image.repository) != .anonymous
    }

    /// The bytes of a range, from disk or as they arrive. Throws before the first byte when there will be none.
    private func body(_ range: Range<UInt64>, _ request: BlobRequest) async throws(MirrorDownloads.Refusal)
        -> MirrorBytes
    {
        let (blob, cache) = (request.blob, dependencies.cache)
        let stored: StoredBlob? = cache.stored(blob)
        if stored != nil { await learnOrigin(of: blob, from: request.reference, request.access) }
        if let stored, opensCachedCopy(of: blob, to: request.image),
            await dependencies.disk.run({ !cache.isForeign(blob.digest, to: request.reference.registry) })
        {
            guard await isOf(request.reference, blob.digest, request.access) else { throw .outcome(.notFound) }
            if await stored.verify() == true, let body = try? await bytes(range, of: blob, from: source(stored)) {
                dependencies.mirrorMetrics.bytes["cache"].increment(by: UInt64(range.count))
                return body
            }
        }
        // A request that was cancelled while the blob was being hashed must not download it again.
        if Task.isCancelled { throw .failed(.stopping) }
        clientSpace.expect(blob, from: range.lowerBound)
        let source: MirrorBytes.Source
        do throws(MirrorDownloads.Refusal) {
            source = try download(request, from: range.lowerBound, replacesCached: stored != nil)
        } catch {
            guard case .cached = error else { throw error }
            return try await body(range, request)
        }
        do { return try await bytes(range, of: blob, from: source) } catch {
            throw .failed(error as? MirrorDownloads.Failure ?? (Task.isCancelled ? .stopping : .registry))
        }
    }

    private func source(_ stored: StoredBlob) -> MirrorBytes.Source {
        let opened = Monitor<File?>(nil)
        return { [cache = dependencies.cache, disk = dependencies.disk] range, _ in
            let number = Int(range.lowerBound / LayerPieces.size)
            guard let file = await stored.file(withPiece: number, opened: opened.withLock { $0 }, on: disk) else {
                throw MirrorDownloads.Failure.disk
            }
            opened.withLock { $0 = file }
            cache.noteUse(of: stored.blob.digest)
            return .piece(.file(file))
        }
    }

    private func bytes(_ range: Range<UInt64>, of blob: Descriptor, from source: @escaping MirrorBytes.Source)
        async throws -> MirrorBytes
    {
        try await MirrorBytes(range, dependencies.disk) { [clientSpace, disk = dependencies.disk] wanted, offset in
            let supply: MirrorBytes.Supply = try await source(wanted, offset)
            await disk.run { clientSpace.makeRoom(for: blob, from: offset) }
            return supply
        }
    }

    /// Whether a cached blob belongs to this repository.
    ///
    /// A manifest may name a blob that its registry does not have and that another image brought here. So a blob that
    /// was fetched for another repository is given only when the registry confirms that this one has it too.
    private func isOf(_ repository: Reference, _ digest: Digest, _ access: MirrorAccess) async -> Bool {
        if imageTable.withLock({ $0.has(digest, in: repository) }) { return true }
        if recordedImage(with: digest, at: repository, access) != nil { return true }
        let cache = dependencies.cache
        if await dependencies.disk.run({ cache.isKnown(digest, in: repository.name) }) {
            imageTable.withLock { $0.note(digest, in: repository) }
            return true
        }
        // If the registry refuses or does not answer, the client has to ask it directly.
        guard (try? await access.client.blobSize(digest, of: repository)) != nil else { return false }
        await note(digest, in: repository)
        return true
    }

    // MARK: - Refusals

    func refuse(
        _ kind: MirrorMetrics.Kind, _ error: RegistryError, _ reference: Reference, _ access: MirrorAccess
    ) -> ServerResponse {
        switch error.code {
        case .unauthorized:
            imageTable.withLock { $0.revoke(access, reference) }
            guard access.credential == nil else { return refuse(kind, .denied) }
            if !error.isLeftToContainerd { imageTable.withLock { $0.restrict(reference, now: now) } }
            return challenge(kind, reference)
        // Registries allow accounts more requests than anonymous clients.
        case .rateLimited where access.credential == nil: return challenge(kind, reference)
        case .notFound: return refuse(kind, .notFound)
        case .cancelled: return refuse(kind, MirrorDownloads.Failure.stopping.rawValue, status: 502)
        default:
            dependencies.logger.warning(
                "the mirror could not query the registry; containerd falls back to it",
                metadata: ["repository": "\(reference.name)", "kind": "\(kind.rawValue)", "error": "\(error)"])
            return refuse(kind, MirrorDownloads.Failure.registry.rawValue, status: 502)
        }
    }

    /// Asks containerd for the pull's credentials. If it has none, it goes on to its next host.
    func challenge(_ kind: MirrorMetrics.Kind, _ reference: Reference) -> ServerResponse {
        count(kind, .challenged)
        var answer: ServerResponse = Self.error(401, "UNAUTHORIZED", "\(reference.registry) requires credentials")
        // The registry's name was validated, so it holds no quotes.
        answer.headers.append(("WWW-Authenticate", "Basic realm=\"\(reference.registry)\""))
        return answer
    }

    func refuse(_ kind: MirrorMetrics.Kind, _ outcome: MirrorMetrics.Outcome) -> ServerResponse {
        refuse(kind, outcome.rawValue, status: 404)
    }

    func refuse(_ kind: MirrorMetrics.Kind, _ reason: String, status: Int) -> ServerResponse {
        dependencies.mirrorMetrics.requests[kind.rawValue, reason].increment()
        return Self.error(status, status == 404 ? "NAME_UNKNOWN" : "UNSUPPORTED", "not from this mirror: \(reason)")
    }

    func count(_ kind: MirrorMetrics.Kind, _ outcome: MirrorMetrics.Outcome) {
        dependencies.mirrorMetrics.requests[kind.rawValue, outcome.rawValue].increment()
    }

    /// The body of an error (distribution spec, "Error codes"); the texts are ours and need no escapes.
    static func error(_ status: Int, _ code: String, _ message: String) -> ServerResponse {
        ServerResponse(
            status, headers: [("Content-Type", "application/json")],
            body: .bytes(Array(#"{"errors":[{"code":"\#(code)","message":"chunkd: \#(message)"}]}"#.utf8)))
    }
}
