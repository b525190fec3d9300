import AgentTelemetry
import ChunkCore
import Cluster
import Concurrency
import Downloads
import HTTPServing
import HTTPTransfer
import Integrity
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization

/// What the mirror needs to stand in for a registry that is unavailable. Thread-safe.
package final class MirrorOutages: Sendable {
    /// Gets the config of the public image with this manifest from peers, verified.
    package typealias Configs = @Sendable (_ manifest: [UInt8], _ repository: Reference) async -> [UInt8]?

    private struct Key: Hashable {
        let access: Digest
        let repository: String
    }

    /// One for each tenant and repository that pulls within `MirrorAccesses.lifetime`.
    private static let maxRecorders = 128

    let records: RegistryRecords
    let configs: Configs
    let pulls = Mutex(RecordedPulls())
    private let seesTags: Bool
    private let recorders = Mutex<[Key: (recorder: PullRecorder, lastUsed: ContinuousClock.Instant)]>([:])

    /// - Parameter seesTags: containerd asks the mirror for tags even without `cluster.tagFallback`.
    package init(records: RegistryRecords, seesTags: Bool, configs: @escaping Configs) {
        (self.records, self.seesTags, self.configs) = (records, seesTags, configs)
    }

    var isEnabled: Bool { records.fallback > .zero }

    /// A mirror that is not asked for tags would miss the refusal of revoked credentials.
    var keepsPrivate: Bool { seesTags || isEnabled }

    /// The snapshotter gets the keys of a public image's layers from the peers that have the image.
    func keepsKeys(for access: MirrorAccess) -> Bool {
        access.credential == nil ? isEnabled && !seesTags : keepsPrivate
    }

    fileprivate func recorder(_ service: MirrorService, _ access: MirrorAccess, _ repository: Reference) -> PullRecorder
    {
        let key = Key(access: access.id, repository: repository.name)
        return recorders.withLock { recorders in
            recorders = recorders.filter { .now - $0.value.lastUsed < MirrorAccesses.lifetime }
            let recorder = recorders[key]?.recorder ?? PullRecorder(service, records, access, repository)
            recorders[key] = (recorder, .now)
            if recorders.count > Self.maxRecorders,
                let oldest = recorders.min(by: { $0.value.lastUsed < $1.value.lastUsed })
            {
                recorders[oldest.key] = nil
            }
            return recorder
        }
    }
}

// docs/internals/access.md, "Outages".
extension MirrorService {
    private static let maxChain = 5

    // MARK: - While the registry answers

    /// Nil unless the keys of layers are recorded for this access.
    func keyRecorder(_ access: MirrorAccess, _ repository: Reference) -> PullRecorder? {
        guard let outages = dependencies.outages, outages.keepsKeys(for: access) else { return nil }
        return outages.recorder(self, access, repository)
    }

    /// Records a tag or a document to which the registry has given its consent.
    func noteAccepted(_ reference: Reference, as image: RecordedImage, _ access: MirrorAccess) async {
        guard let outages = dependencies.outages else { return }
        let isPublic = await access.isAnonymous(at: reference.byDigest(image.descriptor.digest))
        guard isPublic || access.credential != nil && outages.keepsPrivate else { return }
        await outages.recorder(self, access, reference).noteAccepted(reference, as: image)
    }

    /// Withdraws the records that a 401, 403 or 404 contradicts.
    func noteRefused(_ reference: Reference, _ code: RegistryError.Code, _ access: MirrorAccess) async {
        guard let outages = dependencies.outages, code == .unauthorized || code == .notFound else { return }
        outages.pulls.withLock { $0.end(at: reference, for: access.credential == nil ? nil : access.id) }
        let recorder = outages.recorder(self, access, reference)
        let withdrawal = Task { await recorder.noteRefused(reference, code) }
        // A pull without credentials goes on with them, and must not wait. Any other has failed.
        if access.credential != nil || code == .notFound { await withdrawal.value }
    }

    // MARK: - During an outage

    /// The answer to a request for a tag or a manifest that has failed at the registry. Nil if the error stands.
    func recover(
        from error: RegistryError, _ reference: Reference, _ access: MirrorAccess, isHead: Bool,
        retry: () async -> ServerResponse
    ) async -> ServerResponse? {
        if !error.isLeftToContainerd { await noteRefused(reference, error.code, access) }
        if let answer = await retryIfSkipped(error, retry) { return answer }
        guard error.isOutage else { return nil }
        let isEnabled = dependencies.outages?.isEnabled == true
        // Anonymous clients may be the only ones that get this status. And a member could forge a tag's public record.
        if reference.digest == nil, isEnabled || error.code == .rateLimited, let answer = askForCredentials(access) {
            return answer
        }
        if let answer = await recordedAnswer(to: reference, access, after: error, isHead: isHead) { return answer }
        return isEnabled ? askForCredentials(access) : nil
    }

    private func recordedAnswer(
        to reference: Reference, _ access: MirrorAccess, after error: RegistryError, isHead: Bool
    ) async -> ServerResponse? {
        guard let outages = dependencies.outages else { return nil }
        let own = outages.isEnabled && access.credential != nil ? await keyRecorder(access, reference)?.scope() : nil
        guard
            let answer = await outages.records.answer(
                to: reference, in: own, mayBePrivate: !access.isAnonymous, after: error),
            isHead || answer.image.document != nil
        else { return nil }
        let scope = (answer.isPublic ? nil : own) ?? RecordScope(anonymousAt: reference)
        var chain = [answer.image]
        while chain.count < Self.maxChain, let entry = chain.last?.fetched?.entryForThisNode,
            let next = await outages.records.image(reference.byDigest(entry.digest), in: scope)
        {
            chain.append(next)
        }
        outages.pulls.withLock { $0.begin(chain, at: reference, for: answer.isPublic ? nil : access.id, now: now) }
        dependencies.metrics.pulls.noteFallback("\(reference)", age: answer.age)
        // containerd does not request the documents that it has.
        for image in chain {
            await note(recorded: image, leaf: chain[chain.count - 1], isPublic: answer.isPublic, reference, access)
        }
        guard isHead else { return await recordedDocument(reference.byDigest(answer.image.descriptor.digest), access) }
        return response(to: answer.image.descriptor)
    }

    /// A document of an image that this client has just resolved from the records.
    func recordedDocument(_ image: Reference, _ access: MirrorAccess) async -> ServerResponse? {
        guard let found = dependencies.outages?.pulls.withLock({ $0.take(image, for: access.id, now: now) }) else {
            return image.digest.flatMap { askIfRecordedAsPrivate($0, at: image, access) }
        }
        await note(recorded: found.document, leaf: found.leaf, isPublic: found.isPublic, image, access)
        return response(to: found.document.descriptor, found.document.document.map(Array.init))
    }

    /// containerd begins to fetch without credentials, although it has just resolved the image with them.
    func askIfRecordedAsPrivate(_ digest: Digest, at repository: Reference, _ access: MirrorAccess) -> ServerResponse? {
        let isPrivate = dependencies.outages?.pulls.withLock { $0.isPrivate(digest, at: repository, now: now) }
        return isPrivate == true ? askForCredentials(access) : nil
    }

    /// Does for a record what the mirror does for the registry's answer.
    private func note(
        recorded: RecordedImage, leaf: RecordedImage, isPublic: Bool, _ repository: Reference, _ access: MirrorAccess
    ) async {
        let image = repository.byDigest(recorded.descriptor.digest)
        var access = access
        // For a public image, nobody has checked the credentials, so they are not kept.
        if isPublic { access.credential = nil }
        guard let consent = isPublic ? await dependencies.outages?.records.consent(toPublic: image) : .given,
            consent != .unknown
        else { return }
        guard let fetched = recorded.fetched else { return await notePull(of: image, nil, access, consent) }
        if !isPublic, let visibility = access.client.visibility, await visibility.verdict(on: image) != .anonymous {
            await visibility.note(.restricted, on: image)
        }
        if case .manifest(let manifest) = fetched.document, let config = recorded.config.map(Array.init),
            SHA256.hash(config) == manifest.config.digest, config.count == manifest.config.size
        {
            await dependencies.disk.run { [cache = dependencies.cache] in
                _ = tolerating("cannot store a recorded config") {
                    try cache.store(config, as: manifest.config, from: image.name)
                }
            }
            if consent == .reported { imageTable.withLock { $0.noteDownloadForReportedImage(manifest.config.digest) } }
        }
        await note(fetched, of: image, access, consent, recorded: isPublic ? nil : leaf)
    }

    /// An image with this blob that a peer still says is public. Anyone may ask for its blobs.
    func reportedImage(with blob: Digest, at repository: Reference, _ access: MirrorAccess) -> MirrorImageTable.Image? {
        let image = imageTable.withLock { $0.image(of: repository, with: blob, isReported: true, now: now) }
        return image.flatMap { access.client.visibility?.isReported($0.repository) == true ? $0 : nil }
    }

    /// False if a peer's report is all that speaks for the image, since the copy may have needed credentials.
    func opensCachedCopy(of blob: Descriptor, to image: MirrorImageTable.Image?) -> Bool {
        image?.isReported != true || imageTable.withLock { $0.opensToReportedImages(blob.digest) }
    }

    /// The private image whose record gives this access the blob. Nil unless its pull began during an outage.
    func recordedImage(with blob: Digest, at repository: Reference, _ access: MirrorAccess) -> RecordedImage? {
        dependencies.outages?.pulls.withLock { $0.image(with: blob, at: repository, for: access.id, now: now) }
    }

    /// The key of a layer whose pull began during an outage. Any member can write a public record, so that grants nothing.
    func recordedKey(of request: BlobRequest) -> LayerKey? {
        let (blob, repository) = (request.blob.digest, request.reference)
        var image = recordedImage(with: blob, at: repository, request.access)
        if image == nil, request.image?.sharing?.isPublic == true {
            image = dependencies.outages?.pulls.withLock { $0.image(with: blob, at: repository, for: nil, now: now) }
        }
        return image?.key(of: blob, isByLayer: dependencies.sharing.sharesLayers(of: repository.name))
    }

    /// An image's config from its record, or from peers that have the image, although their mirrors have not cached it.
    func config(_ digest: Digest, of image: MirrorImageTable.Image?, _ access: MirrorAccess) async -> [UInt8]? {
        guard let image, image.blobs.first?.digest == digest else { return nil }
        if let config = recordedImage(with: digest, at: image.repository, access)?.config { return Array(config) }
        guard let manifest = manifests.find(image.manifest, in: image.repository)?.manifest else { return nil }
        return await dependencies.outages?.configs(manifest, image.repository)
    }

    /// What the error of a pull says of `cluster.tagFallback`. Empty if the setting could not help.
    func advice(after error: RegistryError, _ reference: Reference) -> String {
        guard let outages = dependencies.outages, error.isOutage, error.transfer != .certificate, outages.keepsPrivate,
            dependencies.sharing.policy(of: reference.name) != .none
        else { return "" }
        return outages.isEnabled
            ? "; no node has a usable record of such a pull within cluster.tagFallback"
            : "; with cluster.tagFallback, peers resolve the images that they have pulled: see docs/operate/outages.md"
    }
}

extension MirrorAccess {
    /// Whether the registry's answers to this access needed no credentials.
    func isAnonymous(at reference: Reference) async -> Bool {
        isNode ? await client.isAnonymous(reference) : isAnonymous
    }
}
