import ChunkCore
import Cluster
import Concurrency
import FoundationEssentials
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization

/// Turns the pulls of one access from one repository into `RegistryRecords`, off their critical path.
///
/// A record gets only what the access has been given: documents and samples from the registry, and blobs from the mirror.
/// So it costs the registry nothing, unless `cluster.tagFallback` is set. Then the recorder reads what containerd did not
/// need, such as the samples of layers that it had already.
actor PullRecorder {
    private struct Accepted {
        var image: RecordedImage
        /// Of the registry's answer, in Unix seconds.
        let time: Double
        var isStored = false
    }

    /// The pauses between the passes after a pull's last request. A served blob is cached by the second pass, and the pull has
    /// taken its own samples by the third, which alone may ask the registry.
    private static let pauses: [Duration] = [.milliseconds(300), .seconds(3)]
    private static let maxImages = 32
    /// 512 × 4 KiB = 2 MiB. When it is reached, all are forgotten.
    private static let maxFindings = 512
    private static let maxIndexDepth = 4
    /// Each pull of a private image is refused anonymously several times.
    private static let refusalInterval: Double = 5

    private weak var service: MirrorService?
    private let records: RegistryRecords
    private let access: MirrorAccess
    private let repository: Reference
    private var tags: [Reference: (digest: Digest, time: Double)] = [:]
    private var images: [Digest: Accepted] = [:]
    private var findings: [Digest: PullKeys.Finding] = [:]
    private var served: Set<Digest> = []
    private var deniedAt: Double = 0
    private var worker: Task<Void, Never>?
    /// Ends the worker's pause.
    private var pause: Task<Void, any Error>?
    private var hasNews = false

    init(_ service: MirrorService, _ records: RegistryRecords, _ access: MirrorAccess, _ repository: Reference) {
        (self.service, self.records, self.access, self.repository) = (service, records, access, repository)
    }

    func noteAccepted(_ reference: Reference, as image: RecordedImage) {
        let (digest, now) = (image.descriptor.digest, WallClock.seconds)
        if reference.digest == nil, tags.count < Self.maxImages { tags[reference] = (digest, now) }
        add(image, at: now)
        deniedAt = 0
        wake()
    }

    func note(_ blob: Digest, _ finding: PullKeys.Finding) {
        if findings.count >= Self.maxFindings { findings = [:] }
        // A sample gives both kinds of key.
        if case .sample? = findings[blob] { return }
        findings[blob] = finding
        wake()
    }

    func noteServed(_ blob: Digest) {
        if served.count >= Self.maxFindings { served = [] }
        if served.insert(blob).inserted { wake() }
    }

    /// Returns once the cluster has withdrawn what the registry has refused.
    func noteRefused(_ reference: Reference, _ code: RegistryError.Code) async {
        let now = WallClock.seconds
        if code == .notFound {
            tags[reference] = nil
            if let digest = reference.digest { images[digest] = nil }
        } else {
            if access.credential == nil, abs(now - deniedAt) < Self.refusalInterval { return }
            (tags, images, findings, served, deniedAt) = ([:], [:], [:], [], now)
        }
        if let scope = await scope() { await records.withdraw(reference, in: scope, after: code, at: now) }
    }

    private var needsKeys: Bool { service?.dependencies.outages?.keepsKeys(for: access) == true }

    func scope() async -> RecordScope? {
        await records.scope(of: access.credential, hasHostsKey: access.hasHostsKey, at: repository)
    }

    private func add(_ image: RecordedImage, at time: Double) {
        var image = image
        if let earlier = images[image.descriptor.digest] { image.complete(from: earlier.image) }
        images[image.descriptor.digest] = Accepted(image: image, time: time)
        if images.count > Self.maxImages, let oldest = images.min(by: { $0.value.time < $1.value.time }) {
            images[oldest.key] = nil
        }
    }

    // MARK: - Writing

    private func wake() {
        hasNews = true
        pause?.cancel()
        if worker == nil, !images.isEmpty { worker = Task { await work() } }
    }

    private func work() async {
        var passes = 0
        while let scope = await scope(), service?.isStopped.load(ordering: .relaxed) == false {
            if exchange(&hasNews, with: false) { passes = 0 }
            let mayAsk = passes == Self.pauses.count && records.fallback > .zero
            for digest in images.keys { await keep(digest, in: scope, mayAsk: mayAsk) }
            for (tag, answer) in exchange(&tags, with: [:]) {
                await records.keep(tag: tag, is: answer.digest, in: scope, at: answer.time)
            }
            if hasNews { continue }
            guard passes < Self.pauses.count else { break }
            pause = Task { [passes] in try await Task.sleep(for: Self.pauses[passes]) }
            _ = await pause?.result
            passes += 1
        }
        (worker, images) = (nil, images.filter { !isComplete($0.value.image) })
    }

    /// - Parameter depth: the number of image indexes that have led here. Their entries were accepted only by implication.
    private func keep(_ digest: Digest, in scope: RecordScope, mayAsk: Bool, depth: Int = 0) async {
        let reference = repository.byDigest(digest)
        let own = await records.own(reference, in: scope)
        guard var accepted = images[digest] else { return }
        // A peer has withdrawn it.
        if accepted.isStored, own == nil { return images[digest] = nil }
        if let own { accepted.image.complete(from: own) }
        if accepted.image.document == nil, mayAsk {
            accepted.image.document = try? await Data(access.client.manifest(reference).bytes)
        }
        let fetched = accepted.image.fetched
        if let fetched, case .manifest(let manifest) = fetched.document, needsKeys {
            let image = MirrorImageTable.Image(manifest, bytes: fetched.bytes, of: reference, sharing: nil)
            await addKeys(of: image, to: &accepted.image, mayAsk: mayAsk)
        }
        guard images[digest]?.time == accepted.time else { return }
        if fetched == nil, depth > 0, own == nil { return images[digest] = nil }
        let isNew = !accepted.isStored || accepted.image != own
        accepted.isStored = true
        images[digest] = accepted
        if isNew { await records.keep(accepted.image, of: repository, in: scope, at: accepted.time) }
        guard let entry = fetched?.entryForThisNode, depth < Self.maxIndexDepth,
            images[entry.digest]?.time ?? 0 < accepted.time
        else { return }
        add(RecordedImage(entry), at: accepted.time)
        await keep(entry.digest, in: scope, mayAsk: mayAsk, depth: depth + 1)
    }

    private func addKeys(of image: MirrorImageTable.Image, to record: inout RecordedImage, mayAsk: Bool) async {
        guard let service, let config = image.blobs.first else { return }
        if record.config == nil, served.contains(config.digest) {
            record.config = await service.dependencies.disk.run { service.cachedConfig(of: image) }.map { Data($0) }
        }
        if record.config == nil, mayAsk {
            record.config = try? await Data(
                access.client.blob(config, of: image.repository, limit: OCILimits.maxConfigSize))
        }
        // A login that may read only manifests gets no key.
        guard let content = record.config else { return }
        let tarLayers = Dictionary(image.tarLayers(Array(content)).map { ($0.descriptor.digest, $0) }) { first, _ in
            first
        }
        var mayAsk = mayAsk
        for blob in image.layers where record.blobKeys["\(blob.digest)"] == nil {
            let (name, layer) = ("\(blob.digest)", tarLayers[blob.digest])
            var sample: [UInt8]?
            switch findings[blob.digest] {
            case .sample(let bytes): sample = bytes
            case .key(let key, let diffID) where diffID == layer?.diffID: record.layerKeys[name] = key.secret
            default: break
            }
            if sample == nil, served.contains(blob.digest) {
                sample = await service.cachedSample(LayerKey.sampleRange(of: blob), of: blob)
            }
            if sample == nil, record.layerKeys[name] == nil, mayAsk {
                sample = try? await MirrorService.sample(of: blob, in: image.repository, access.client)
                mayAsk = sample != nil
            }
            guard let sample else { continue }
            record.blobKeys[name] = image.secret.key(of: blob.digest, sample: sample).secret
            record.layerKeys[name] = layer.map { LayerKey(host: repository.registry, $0, sample: sample).secret }
        }
    }

    /// Whether the rest of a slow pull can add nothing.
    private func isComplete(_ image: RecordedImage) -> Bool {
        guard needsKeys, case .manifest(let manifest)? = image.fetched?.document else { return true }
        return manifest.layers.allSatisfy { image.key(of: $0.digest) != nil }
    }
}

extension FetchedManifest {
    /// Nil unless this is an image index with an entry for the node's platform.
    var entryForThisNode: Descriptor? {
        guard case .index(let index) = document else { return nil }
        var walk = IndexWalk(index, for: Platform.current.runnable)
        return try? walk.next()
    }
}
