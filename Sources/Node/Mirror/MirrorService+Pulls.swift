import ChunkCore
import Cluster
import Concurrency
import Downloads
import HTTPServing
import HTTPTransfer
import OCISpec
import RegistryClient
import Synchronization

/// A pull that a host of the registry has allowed. containerd tells no snapshotter of an image whose layers it has
/// already, so only the mirror sees every pull.
package struct MirrorPull: Sendable {
    /// The manifest or image index, by its digest.
    package let image: Reference
    /// Nil if only a tag was resolved.
    package let document: FetchedManifest?
    /// The pull's credentials, if they were accepted, and stay until its image is complete.
    package let credential: RegistryCredential?
    /// Has only the pull's credentials.
    package let client: RegistryClient
    package let keys: PullKeys
}

/// The agent's part in the pulls that pass through the mirror.
package struct MirrorObserver: Sendable {
    /// Whether containerd is likely to lack this manifest or image index.
    let isNew: @Sendable (Digest) async -> Bool
    /// Called for each pull, before containerd gets its answer.
    let notify: @Sendable (MirrorPull) async -> Void
    /// Called beside the request for an image's config, if no peer has that.
    let onConfigRequest: @Sendable (_ image: Reference, _ manifest: [UInt8]) async -> Void

    package init(
        isNew: @escaping @Sendable (Digest) async -> Bool, notify: @escaping @Sendable (MirrorPull) async -> Void,
        onConfigRequest: @escaping @Sendable (Reference, [UInt8]) async -> Void
    ) { (self.isNew, self.notify, self.onConfigRequest) = (isNew, notify, onConfigRequest) }
}

// A pull by tag of an image that containerd has makes only one request, a HEAD for the tag. If a registry has other
// hosts, their answer proves nothing, so the registry itself is asked for its consent.
extension MirrorService {
    struct EarlyManifest: Hashable {
        let access: Digest
        let image: Reference
    }

    /// Limit of the wait for a tag that containerd resolves again anyway, or for an answer that a record may replace.
    private static let promptTime: Duration = .seconds(10)

    /// Asks with HEAD, as containerd would, since Docker Hub counts other requests against its limit.
    func tag(_ tag: Reference, _ access: MirrorAccess, isHead: Bool) async -> ServerResponse {
        let isResolver = dependencies.outages?.isEnabled == true
        let found: Descriptor
        do throws(RegistryError) {
            found = try await Self.promptly(tag, retries: isResolver) { try await access.client.resolve(tag) }
        } catch {
            return await recover(from: error, tag, access, isHead: isHead) {
                await self.tag(tag, access, isHead: isHead)
            }
                ?? refuse(tag: tag, error, access)
        }
        let image: Reference = tag.byDigest(found.digest)
        let consent: Consent = await consent(to: image, access)
        if [.refused, .unknown].contains(consent), let answer = askForCredentials(access) { return answer }
        if !isResolver { await beginManifest(of: image, found.digest, access) }
        if consent == .given { await noteAccepted(tag, as: RecordedImage(found), access) }
        await notePull(of: image, nil, access, consent)
        guard isResolver else { return leaveTag() }
        return isHead ? response(to: found) : await manifest(image, access)
    }

    /// Requests a manifest while containerd resolves its tag again. Answering the tag first would save the same round trip,
    /// but lose the pull's credentials, and containerd 2 would report every outage as "not found".
    private func beginManifest(of image: Reference, _ digest: Digest, _ access: MirrorAccess) async {
        // Docker Hub would count a request that containerd does not make.
        guard !DockerHub.aliases.contains(image.registry), await pullObserver.withLock({ $0 })?.isNew(digest) == true,
            await !dependencies.disk.run({ [cache = dependencies.cache] in cache.isInContainerd(digest) })
        else { return }
        earlyManifests.begin(EarlyManifest(access: access.id, image: image)) { () throws(RegistryError) in
            try await access.client.manifest(image)
        }
        // containerd may begin without credentials again, although the registry has just refused that for the tag.
        guard access.credential != nil, imageTable.withLock({ $0.isRestricted(image, now: now) }) else { return }
        let anonymous = dependencies.accesses.access(image.registry, showing: nil, mayBeNode: false)
        earlyManifests.begin(EarlyManifest(access: anonymous.id, image: image)) { () throws(RegistryError) in
            throw RegistryError(.unauthorized, "\(image.name) requires credentials")
        }
    }

    static func promptly<Value: Sendable>(
        _ reference: Reference, retries: Bool = true, _ request: @escaping @Sendable () async throws -> Value
    ) async throws(RegistryError) -> Value {
        let timeout = RegistryError(.unreachable, "\(reference): no answer in time", transfer: .firstByteTimeout)
        do {
            return try await withTimeout(promptTime, throwing: timeout) {
                try await RegistryClient.$retriesEnd.withValue(retries ? .now + promptTime : .now) {
                    try await request()
                }
            }
        } catch { throw error as? RegistryError ?? RegistryError(.cancelled, "cancelled") }
    }

    /// Repeats a request that was not sent because of earlier failures. containerd would go on to the registry, which may
    /// be back, and the agent would miss that pull.
    func retryIfSkipped(_ error: RegistryError, _ request: () async -> ServerResponse) async -> ServerResponse? {
        guard error.code == .circuitOpen, !RegistryClient.ignoresCircuit else { return nil }
        return await RegistryClient.$ignoresCircuit.withValue(true) { await request() }
    }

    private func leaveTag() -> ServerResponse { refuse(.other, MirrorRefusal.tag.rawValue, status: 404) }

    /// If the registry fails too, containerd reports one host's error. After a 404 that is the registry's, but 2.x
    /// prefers "not found" to errors of the connection or the token. So the mirror names those itself, and also an
    /// outage in which `cluster.tagFallback` could have helped.
    private func refuse(tag: Reference, _ error: RegistryError, _ access: MirrorAccess) -> ServerResponse {
        if [.notFound, .rateLimited].contains(error.code) { return leaveTag() }
        if error.code == .serverError, advice(after: error, tag).isEmpty { return leaveTag() }
        var answer: ServerResponse = refuse(.manifest, error, tag, access)
        if error.code == .unauthorized {
            // containerd's error then ends as it does without chunkd.
            (answer.status, answer.reason) = (401, "Unauthorized: \(tag.registry) denied access")
            return answer
        }
        if error.code == .serverError, let status = error.status { answer.status = status }
        answer.reason = reason(for: error, "resolve the tag at", tag)
        return answer
    }

    /// containerd's error has only the status line, and would make the mirror look like the fault.
    func reason(for error: RegistryError, _ action: String, _ reference: Reference) -> String {
        "chunkd cannot \(action) \(reference.registry): \(error.reason)\(advice(after: error, reference))"
    }

    /// What the registry says to a request that one of its hosts has just answered.
    func consent(to image: Reference, _ access: MirrorAccess) async -> Consent {
        // The node's headers may have been the reason for the answer.
        guard access.client.hasMirrors(image.registry) || access.hasHostsKey && access.isAnonymous else {
            return .given
        }
        let asker: MirrorAccess = await consentAccess(for: access, at: image.registry)
        let consent: Consent = await asker.client.consent(to: image)
        if consent == .unknown, asker.isAnonymous, let records = dependencies.outages?.records,
            await records.isKnown(image)
        {
            // Reported images are downloaded without the credentials or headers that the other host may need.
            if access.isAnonymous, !access.hasHostsKey { return await records.consent(toPublic: image) }
            return await records.own(image, in: RecordScope(anonymousAt: image)) == nil ? .unknown : .given
        }
        guard consent == .refused else { return consent }
        imageTable.withLock { imageTable in
            imageTable.revoke(access, image)
            if asker.credential == nil { imageTable.restrict(image, now: now) }
        }
        await noteRefused(image, .unauthorized, asker)
        return consent
    }

    /// The access with which the registry is asked for its consent. It has credentials only where they are needed.
    private func consentAccess(for access: MirrorAccess, at registry: String) async -> MirrorAccess {
        if access.isNode { return access }
        if access.credential != nil, await access.client.needsRegistryToCheckCredentials(registry) { return access }
        return dependencies.accesses.access(registry, showing: nil, mayBeNode: false)
    }

    /// Nil if the caller has sent credentials, or has none.
    func askForCredentials(_ access: MirrorAccess) -> ServerResponse? {
        guard let challenge = access.challenge else { return nil }
        count(.manifest, .challenged)
        var answer: ServerResponse = Self.error(401, "UNAUTHORIZED", "the registry may require credentials")
        answer.headers.append(("WWW-Authenticate", challenge))
        return answer
    }

    /// Passes on to the agent what its own requests for the image need. This precedes the answer, since a container may
    /// read the image right after that.
    func notePull(
        of image: Reference, _ document: FetchedManifest?, _ access: MirrorAccess, _ consent: Consent,
        recorded: RecordedImage? = nil
    ) async {
        var credential: RegistryCredential? = access.credential
        // A mirror that ignores credentials must not let wrong ones displace those that work.
        if consent == .refused, await !access.client.hasMirrorAskedForCredentials(image.registry) { credential = nil }
        if let accepted = credential, let store = access.client.pullCredentials, await !store.pin(accepted, for: image)
        {
            credential = nil
        }
        var keys = PullKeys()
        keys.recorded = recorded
        if let recorder = keyRecorder(access, image) { keys.note = { await recorder.note($0, $1) } }
        let pull = MirrorPull(
            image: image, document: document, credential: credential, client: access.client, keys: keys)
        await pullObserver.withLock { $0 }?.notify(pull)
    }
}
