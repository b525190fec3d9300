import AgentTelemetry
import ChunkCore
import Concurrency
import ControlAPI
import FoundationEssentials
import HTTPTransfer
import Integrity
import LinuxSystem
import Logging
import OCISpec
import RegistryClient
import Settings
import Synchronization
import Telemetry

/// Keeps what registries have answered to pulls, so that the cluster can stand in for one that is unavailable:
/// docs/internals/access.md, "Outages". Thread-safe.
///
/// Answers are always kept. Without `cluster.tagFallback`, only public manifests are used, which their digests verify.
package final class RegistryRecords: Sendable {
    /// An answer from the records.
    package struct Answer: Sendable {
        package let image: RecordedImage
        package let isPublic: Bool
        package let age: Duration
    }

    /// What the cluster knows of one reference in one scope.
    private struct Lookup {
        /// Those that no refusal has followed, with their bodies opened: this node's first, then the newest.
        var records: [ManifestRecord] = []
        var hasOwn = false
    }

    /// Stretched credentials in memory. When it is reached, all are forgotten.
    private static let maxLogins = 256

    let store: RecordStore
    private let view: ClusterView
    private let policy: SharingPolicy
    private let visibility: ImageVisibility?
    private let trustDomain: String
    private let fallbackTime: Mutex<Duration>
    private let logins = Mutex<[Digest: Task<Digest?, Never>]>([:])
    /// One thread, so that a flood of passwords takes one processor and 16 MiB.
    private let stretching: WorkQueue

    package init(_ cluster: ClusterNode, directory: String, policy: SharingPolicy, visibility: ImageVisibility?) throws
    {
        self.visibility = visibility
        store = try RecordStore(cluster, directory: directory)
        stretching = try WorkQueue("records", threads: 1)
        (view, self.policy, trustDomain) = (cluster.view, policy, cluster.dependencies.settings.trustDomain)
        fallbackTime = Mutex(cluster.dependencies.settings.tagFallback)
    }

    deinit { stretching.stop() }

    /// `cluster.tagFallback`.
    package var fallback: Duration {
        get { fallbackTime.withLock { $0 } }
        set { fallbackTime.withLock { $0 = newValue } }
    }

    /// The scope of a pull's credentials. Nil if the repository's answers to them are not kept.
    /// - Parameter hasHostsKey: the node's headers go to the registry too, and may be the reason for its answer.
    package func scope(of credential: RegistryCredential?, hasHostsKey: Bool = false, at repository: Reference) async
        -> RecordScope?
    {
        guard let credential else {
            return policy.sharesLayers(of: repository.name) ? RecordScope(anonymousAt: repository) : nil
        }
        guard policy.policy(of: repository.name) != .none else { return nil }
        let salt = "chunkd login 1\0\(trustDomain)\0\(repository.registry)\0\(hasHostsKey)"
        let id = SHA256.hash(Array("\(salt)\0\(credential.secretText)".utf8))
        let login = logins.withLock { [stretching] logins in
            if logins.count >= Self.maxLogins { logins = [:] }
            let task = logins[id] ?? Task { await stretching.run { RecordScope.stretch(credential, salt: salt) } }
            logins[id] = task
            return task
        }
        return await login.value.map { RecordScope(login: $0, at: repository) }
    }

    // MARK: - While the registry answers

    /// - Parameter time: of the registry's answer, in Unix seconds.
    package func keep(tag: Reference, is digest: Digest, in scope: RecordScope, at time: Double) async {
        await keep(Array("\(digest)".utf8), isSealed: !scope.isAnonymous, for: tag, scope, time)
    }

    package func keep(_ image: RecordedImage, of repository: Reference, in scope: RecordScope, at time: Double) async {
        let reference = repository.byDigest(image.descriptor.digest)
        if scope.isAnonymous, let document = image.document {
            await keep(Array(document), isSealed: false, for: reference, scope, time)
            if image.config == nil { return }
        }
        // An image that exceeds the limit of a record can still start on the nodes that have it.
        let forms = [image, RecordedImage(image.descriptor)].compactMap { try? OCIJSON.encode($0) }
        guard let content = forms.first(where: { $0.count < ManifestRecord.maxBytes - 1024 }) else { return }
        await keep(content, isSealed: true, for: reference, scope, time)
    }

    private func keep(
        _ content: [UInt8], isSealed: Bool, for reference: Reference, _ scope: RecordScope, _ time: Double
    )
        async
    {
        for subject in [scope.subject(ofRefusal: nil), scope.subject(ofRefusal: reference)] {
            guard let refusal = await store.own(subject) else { continue }
            // Its body has the exact time.
            if let exact = scope.open(refusal).flatMap({ Double(String(decoding: $0, as: UTF8.self)) }), exact >= time {
                return
            }
            await store.remove(subject)
        }
        let seconds = UInt64(max(0, time))
        let record =
            isSealed
            ? scope.seal(content, as: scope.subject(of: reference), at: seconds)
            : ManifestRecord(time: seconds, subject: ManifestRecord.text(of: reference), body: content)
        if let record { await store.put(record) }
    }

    /// This node's record of an image that is named by its digest.
    package func own(_ image: Reference, in scope: RecordScope) async -> RecordedImage? {
        let records = await Self.subjects(of: image, in: scope).concurrentMap { [store] in await store.own($0) }
        return Self.merged(records.compactMap { $0.flatMap { Self.opened($0, scope) } }, image)
    }

    /// Withdraws a reference after a 404, and the whole repository after a 401 or 403. Any other error changes nothing.
    ///
    /// Peers delete their records, in case this node vanishes. This node keeps the refusal, for those that it misses.
    package func withdraw(
        _ reference: Reference, in scope: RecordScope, after code: RegistryError.Code, at time: Double
    )
        async
    {
        guard code == .unauthorized || code == .notFound else { return }
        visibility?.endReports(in: reference)
        let subject = scope.subject(ofRefusal: code == .notFound ? reference : nil)
        if let refusal = scope.seal(Array("\(time)".utf8), as: subject, at: UInt64(max(0, time))) {
            await store.put(refusal)
        }
        let withdrawn = code == .notFound ? Self.subjects(of: reference, in: scope) : [scope.group]
        await withdrawn.concurrentMap { [store] in await store.withdraw($0) }
    }

    // MARK: - During an outage

    /// The registry's last answer to these credentials, or else to anonymous pulls. Nil if the error is no outage, or the
    /// cluster has no answer that it may use.
    /// - Parameter own: the scope of the caller's credentials; nil if it has none.
    /// - Parameter mayBePrivate: the caller may have meant a private image, for which a member could forge a public record.
    package func answer(
        to reference: Reference, in own: RecordScope?, mayBePrivate: Bool, after error: RegistryError
    ) async -> Answer? {
        guard error.isOutage else { return nil }
        // An unknown certificate shows that the registry is there, and containerd may well trust it.
        let limit = error.transfer == .certificate ? .zero : fallback
        for scope in [own, await scope(of: nil, at: reference)].compactMap(\.self) {
            let maxAge = scope.isAnonymous && reference.digest != nil ? RecordStore.maxAge : limit
            guard maxAge > .zero else { continue }
            let lookup = await lookUp(reference, scope, mayBePrivate: mayBePrivate)
            let current = lookup.records.filter { RecordStore.age(of: $0.time) < maxAge }
            guard let latest = current.max(by: { $0.time < $1.time }) else { continue }
            var image: RecordedImage?
            if reference.digest != nil {
                image = Self.merged(lookup.records, reference)
            } else if let digest = digest(
                of: reference, current, hasOwn: lookup.hasOwn && current[0] == lookup.records[0], scope)
            {
                image = await self.image(reference.byDigest(digest), in: scope)
            }
            guard let image else { return nil }
            let answer = Answer(image: image, isPublic: scope.isAnonymous, age: RecordStore.age(of: latest.time))
            report(answer, to: reference, error)
            return answer
        }
        return nil
    }

    /// An image that an `Answer` leads to, by its digest. That answer's age counts, not this record's.
    package func image(_ reference: Reference, in scope: RecordScope) async -> RecordedImage? {
        Self.merged(await lookUp(reference, scope, mayBePrivate: false).records, reference)
    }

    /// Takes in an image that has a public record. Only this node's own record counts as the registry's consent.
    package func consent(toPublic image: Reference) async -> Consent {
        if await own(image, in: RecordScope(anonymousAt: image)) == nil,
            await visibility?.verdict(on: image) != .anonymous
        {
            return await visibility?.report(image) == true ? .reported : .unknown
        }
        await visibility?.note(.anonymous, on: image)
        return .given
    }

    /// Sealed records are true, so the newest counts. Of public ones this node's does, or else peers must agree.
    private func digest(of tag: Reference, _ records: [ManifestRecord], hasOwn: Bool, _ scope: RecordScope) -> Digest? {
        let newest = records.map(\.time).max()
        let deciding = scope.isAnonymous ? hasOwn ? [records[0]] : records : records.filter { $0.time == newest }
        let found = Set(deciding.compactMap { Digest(String(decoding: $0.body, as: UTF8.self)) })
        if found.count > 1 {
            view.logger.warning("peers disagree on a tag, so it is not resolved", metadata: ["tag": "\(tag)"])
        }
        return found.count == 1 ? found.first : nil
    }

    private func lookUp(_ reference: Reference, _ scope: RecordScope, mayBePrivate: Bool) async -> Lookup {
        let refusals = [scope.subject(ofRefusal: nil), scope.subject(ofRefusal: reference)]
        let found = await (refusals + Self.subjects(of: reference, in: scope)).concurrentMap { [store] subject in
            let (own, peers) = await (store.own(subject), store.fromPeers(subject))
            return (own: own.flatMap { Self.opened($0, scope) }, peers: peers.compactMap { Self.opened($0, scope) })
        }
        let refusedAt = found[..<2].flatMap { $0.peers + [$0.own].compactMap(\.self) }.map(\.time).max()
        func isValid(_ record: ManifestRecord) -> Bool { refusedAt.map { record.time > $0 } ?? true }
        let own = found[2...].compactMap(\.own).filter(isValid)
        // A member can give a public record any time, so no refusal of the repository is too old to count against it.
        var isPrivate = found[0].own != nil || mayBePrivate && !found[0].peers.isEmpty
        if await visibility?.mayBePrivate(reference) == true { isPrivate = true }
        let peers =
            scope.isAnonymous && isPrivate
            ? [] : found[2...].flatMap(\.peers).filter(isValid).sorted { $0.time > $1.time }
        return Lookup(records: own + peers, hasOwn: !own.isEmpty)
    }

    private func report(_ answer: Answer, to reference: Reference, _ error: RegistryError) {
        let (text, digest) = (ManifestRecord.text(of: reference), answer.image.descriptor.digest)
        view.metrics.outageAnswers["manifest"].increment()
        view.logger.warning(
            "the registry is unavailable: its last answer comes from the cluster",
            metadata: ["reference": "\(text)", "digest": "\(digest)", "age": "\(answer.age)", "error": "\(error)"])
        guard reference.digest == nil else { return }
        view.metrics.outageAnswers["tag"].increment()
        view.metrics.events.note(.tagFallback, text, "\(digest), since the registry is unavailable")
    }

    // MARK: - Forms

    private static func subjects(of reference: Reference, in scope: RecordScope) -> [String] {
        let (open, sealed) = (ManifestRecord.text(of: reference), scope.subject(of: reference))
        return !scope.isAnonymous ? [sealed] : reference.digest == nil ? [open] : [open, sealed]
    }

    private static func opened(_ record: ManifestRecord, _ scope: RecordScope) -> ManifestRecord? {
        guard record.isSealed else { return record }
        return scope.open(record).map { ManifestRecord(time: record.time, subject: record.subject, body: $0) }
    }

    private static func image(_ opened: ManifestRecord, _ reference: Reference) -> RecordedImage? {
        let image =
            opened.isSealed
            ? try? OCIJSON.decode(RecordedImage.self, from: opened.body)
            : (try? FetchedManifest(opened.body, mediaType: nil)).map {
                RecordedImage($0.descriptor, document: $0.bytes)
            }
        guard let image, image.descriptor.digest == reference.digest,
            MediaTypes.acceptedManifests.contains(image.descriptor.mediaType),
            image.document == nil || image.fetched != nil
        else { return nil }
        return image
    }

    private static func merged(_ opened: [ManifestRecord], _ reference: Reference) -> RecordedImage? {
        let images = opened.compactMap { image($0, reference) }
        return (images.first { $0.document != nil } ?? images.first).map { first in
            images.reduce(into: first) { $0.complete(from: $1) }
        }
    }
}

// The agent's own requests use only public records.
extension RegistryRecords {
    /// Keeps a manifest or image index that the repository has served without credentials.
    package func note(_ found: FetchedManifest, of reference: Reference) async {
        guard let scope = await publicScope(of: reference) else { return }
        let now = WallClock.seconds
        await keep(RecordedImage(found.descriptor, document: found.bytes), of: reference, in: scope, at: now)
        if reference.digest == nil { await keep(tag: reference, is: found.descriptor.digest, in: scope, at: now) }
    }

    /// The public manifest or image index that a reference stands for. Nil if no node knows it, or the error is a refusal,
    /// which withdraws it.
    package func manifest(_ reference: Reference, after error: RegistryError) async -> FetchedManifest? {
        guard let scope = await publicScope(of: reference) else { return nil }
        if reference.isInRegistry { await withdraw(reference, in: scope, after: error.code, at: WallClock.seconds) }
        return await answer(to: reference, in: nil, mayBePrivate: true, after: error)?.image.fetched
    }

    /// Whether the registry has served this manifest or image index to any node without credentials.
    package func isKnown(_ image: Reference) async -> Bool {
        guard let scope = await publicScope(of: image) else { return false }
        if await own(image, in: scope)?.document != nil { return true }
        return await self.image(image, in: scope)?.document != nil
    }

    private func publicScope(of reference: Reference) async -> RecordScope? {
        guard reference.isInRegistry || reference.digest != nil, reference.selection == .all else { return nil }
        return await scope(of: nil, at: reference)
    }
}
