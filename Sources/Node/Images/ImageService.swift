import AgentTelemetry
import Catalogue
import ChunkModel
import ChunkResolution
import Cluster
import Concurrency
import ControlAPI
import Fetching
import Glibc
import Integrity
import LinuxSystem
import Logging
import OCISpec
import RegistryClient
import Telemetry

/// Opens, keeps and removes images. Links references to the gate's handles. All slow work is done elsewhere.
package actor ImageService {
    /// The parts that the service uses.
    package struct Dependencies: Sendable {
        let gate: GateClient
        let pipeline: FetchPipeline
        let catalogue: Catalogue
        package let content: ContentStore
        let loader: PartsLoader
        let puller: LayerPuller
        package let disk: WorkQueue
        let metrics: AgentMetrics
        let logger: Logger
        /// Nil without peers.
        var cluster: ClusterNode?
        /// Nil without peers.
        var exchange: LayerExchange?
        var sharing = SharingPolicy()
        /// Nil unless the cluster's indexer receives layers from nodes.
        var offers: IndexOffers?

        package init(
            gate: GateClient, pipeline: FetchPipeline, catalogue: Catalogue, content: ContentStore,
            loader: PartsLoader, puller: LayerPuller, disk: WorkQueue, metrics: AgentMetrics, logger: Logger,
            cluster: ClusterNode? = nil, exchange: LayerExchange? = nil,
            sharing: SharingPolicy = SharingPolicy(), offers: IndexOffers? = nil
        ) {
            self.gate = gate
            self.pipeline = pipeline
            self.catalogue = catalogue
            self.content = content
            self.loader = loader
            self.puller = puller
            self.disk = disk
            self.metrics = metrics
            self.logger = logger
            self.cluster = cluster
            self.exchange = exchange
            self.sharing = sharing
            self.offers = offers
        }
    }

    /// The last known state of an image in the gate.
    struct State {
        var info: GateProtocol.ImageInfo
        /// The names of all its blobs. `info` of an unserved image lacks some blobs.
        var names: [Digest]
        /// Empty until its manifest has been read.
        var keys: [BlobKey] = []
        /// Whether it is known how to fetch its chunks.
        var isDescribed = false
        /// Whether its readers are refused, since it is not known how to fetch its chunks.
        var isUnserved = false
        var hydration: UInt64?
        /// The best of its repositories; nil until its manifest has been read.
        var repository: Reference?

        init(info: GateProtocol.ImageInfo, keys: [BlobKey] = [], isDescribed: Bool = false, hydration: UInt64? = nil) {
            (self.info, self.keys, self.isDescribed, self.hydration) = (info, keys, isDescribed, hydration)
            names = info.blobs.map(\.digest)
        }
    }

    package nonisolated let parts: Dependencies
    package var policy: Policy
    var states: [Digest: State] = [:]
    /// Access traces being looked for or replayed.
    var replays: [Digest: Task<Void, Never>] = [:]
    /// The images that were last requested for containers.
    var askedForContainers: [Digest] = []
    static let maxAskedForContainers: Int = 256
    /// Images with an operation under way. Other operations on them wait.
    private var busy: Set<Digest> = []
    private var waiters: [Digest: [CheckedContinuation<Void, Never>]] = [:]
    /// Reports the end of each operation.
    private let idle: Signal = Signal()
    /// Number of calls of `waitUntilIdle` that are waiting.
    private(set) var waitingForIdle: Int = 0
    /// The reason why the cache could not be held to its quota last time. Empty when it could.
    var quotaProblem = ""
    /// Whether the disk is nearly full and no image could be removed.
    package var isSpaceShort = false
    /// Whether the last attempt to make room for a write found nothing to remove.
    var isWriteRefused: Bool = false
    /// Mounted images that are not completed because the disk has no room for them, with the bytes that they lack.
    var tooLarge: [Digest: UInt64] = [:]
    /// Images that have been reported as impossible to complete.
    var reportedStranded: Set<Digest> = []
    /// Whether the pipeline has the catalogue's present list of layer sources.
    var areLayerSourcesTold: Bool = false
    var nextSpaceCheck = ContinuousClock.now
    /// Images that are being fetched on request, with the number of requests. Collections skip them.
    var held: [Digest: Int] = [:]
    /// The layers of each image that is being pulled or opened.
    var neededLayers: [[Digest]] = []
    /// The connection that `states` belongs to; 0 without one.
    var connection: UInt64 = 0
    var isSynced = false
    /// The time when the gate was last connected, or when this service was made.
    var gateSeen = ContinuousClock.now

    package init(_ parts: Dependencies, policy: Policy) {
        self.parts = parts
        self.policy = policy
    }

    // MARK: - References

    /// How long a registry may take to resolve a tag when the node has an earlier answer.
    static let resolvePatience = Duration.seconds(5)

    /// The image that a reference stands for. The registry is asked for a tag. If it cannot be reached, the tag's last
    /// known image is taken, if the node has one. A digest alone, or the beginning of one, stands for an image on this
    /// node.
    package func resolve(_ text: String) async throws -> (manifest: ImageManifest, name: String?) {
        if DigestPrefix(text) != nil { return (try await stored(text), nil) }
        let reference = try Reference(text)
        let name = Self.canonical(reference)
        let known = await knownManifest(of: name)
        // A reference with a digest does not prove that its registry has given the image, so proven repositories come
        // first.
        let origin = ImageOrigin(reference: reference, provenAt: 0)
        if let digest = known ?? reference.digest, reference.digest != nil {
            return (try await parts.loader.manifest(digest, [origin]), name)
        }
        guard let known else { return (try await parts.loader.fetchManifest(reference), name) }
        do {
            let loader = parts.loader
            return (try await Self.within(Self.resolvePatience) { try await loader.fetchManifest(reference) }, name)
        } catch  where Self.isOutage(error) {
            parts.logger.warning(
                "registry is not responding: using the last known image for the reference",
                metadata: ["reference": "\(name)", "manifest": "\(known)", "error": "\(error)"])
            return (try await parts.loader.manifest(known, [origin]), name)
        }
    }

    /// The last known image of a reference. No registry is asked.
    func knownManifest(of name: String) async -> Digest? {
        do throws(CatalogueError) { return try await parts.catalogue.manifest(of: name) } catch {
            parts.metrics.catalogueErrors[error.reason].increment()
            return nil
        }
    }

    private static func isOutage(_ error: any Error) -> Bool {
        guard let error = error as? RegistryError else { return error is CancellationError }
        return switch error.code {
        case .cancelled, .unreachable, .rateLimited, .serverError, .circuitOpen, .unexpectedStatus, .malformedResponse:
            true
        default: false
        }
    }

    /// Runs `body`, and cancels it after `limit`.
    package static func within<Value: Sendable>(
        _ limit: Duration, _ body: @escaping @Sendable () async throws -> Value
    ) async throws -> Value {
        try await withThrowingTaskGroup(of: Value?.self) { group in
            group.addTask { try await body() }
            group.addTask {
                try await Task.sleep(for: limit)
                return nil
            }
            defer { group.cancelAll() }
            guard let first = try await group.next(), let value = first else { throw CancellationError() }
            return value
        }
    }

    // MARK: - One at a time

    /// Runs `body` while no other operation on the image runs.
    func exclusively<Value: Sendable>(
        _ digest: Digest, _ body: () async throws -> Value
    ) async rethrows -> Value {
        while busy.contains(digest) {
            await withCheckedContinuation { waiters[digest, default: []].append($0) }
        }
        busy.insert(digest)
        defer {
            busy.remove(digest)
            for waiter in waiters.removeValue(forKey: digest) ?? [] { waiter.resume() }
            idle.wake()
        }
        return try await body()
    }

    func isBusy(_ digest: Digest) -> Bool { busy.contains(digest) }

    /// Waits until no operation runs on any of these images. False when `deadline` comes first.
    func waitUntilIdle(_ digests: [Digest], until deadline: ContinuousClock.Instant) async -> Bool {
        waitingForIdle += 1
        defer { waitingForIdle -= 1 }
        while !busy.isDisjoint(with: digests) {
            guard .now < deadline, !Task.isCancelled else { return false }
            await idle.wait(after: idle.generation, atMost: deadline - .now)
        }
        return true
    }

    // MARK: - Opening

    /// Makes the gate open an image, and mount it if `mount` is true. Fetches the parts that the gate lacks.
    package func open(_ manifest: ImageManifest, name: String?, mount: Bool) async throws -> GateProtocol.ImageInfo {
        try await keepingLayers(of: manifest) {
            try await exclusively(manifest.digest) {
                do { return try await openNow(manifest, name: name, mount: mount) } catch let error as AgentError
                    where error.errno == ENOENT && !manifest.devices.isEmpty
                {
                    // A layer has gone meanwhile, with another image.
                    return try await openNow(await parts.loader.located(manifest), name: name, mount: mount)
                }
            }
        }
    }

    private func openNow(
        _ named: ImageManifest, name: String?, mount: Bool
    ) async throws -> GateProtocol.ImageInfo {
        let manifest = try await withLayers(named.adding(await knownOrigins(of: named.digest)))
        // The trace is looked for while the parts of the image are fetched, so that it is here before the first read.
        let lookup = mount ? lookForTrace(manifest) : nil
        do {
            await join(manifest, isMounting: true)
            var (opened, blobs) = try await openKnownOrNew(manifest, mount: mount)
            var tries = 0
            while true {
                do throws(AgentError) {
                    try await adopt(opened, manifest.keys, isDescribed: true)
                    break
                } catch {
                    tries += 1
                    guard error.code == .gateAway, tries < Self.gateTries else { throw error }
                }
                // The gate was replaced after it opened the image. The new gate has its own handles.
                (opened, blobs) = try await openKnown(manifest, mount: mount)
            }
            // An image with the same blobs may have been removed meanwhile.
            describe(blobs, isMounted: isMounted(manifest.digest))
            await record(name, of: manifest, blobs)
            offerBootstrap(of: manifest)
            states[manifest.digest]?.repository = manifest.reference
            hydrate(manifest.digest)
            if askedForContainers.contains(manifest.digest) { hydrateForContainers(manifest.digest) }
            addPlaces(blobs)
            tellFiles(of: manifest)
            if let lookup { replay(lookup, manifest) }
            return opened.info
        } catch {
            lookup?.cancel()
            throw error
        }
    }

    /// Repositories that the catalogue has for an image.
    private func knownOrigins(of digest: Digest) async -> [ImageOrigin] {
        do throws(CatalogueError) {
            return Self.origins(try await parts.catalogue.image(digest)?.origins ?? [])
        } catch {
            noteCatalogueError(error)
            return []
        }
    }

    static func origins(_ known: [CatalogueOrigin]) -> [ImageOrigin] {
        known.compactMap { origin in
            (try? Reference(origin.repository)).map { ImageOrigin(reference: $0, provenAt: origin.provenAt) }
        }
    }

    private func openKnownOrNew(
        _ manifest: ImageManifest, mount: Bool
    ) async throws -> (GateClient.Opened, [BlobParts]) {
        guard states[manifest.digest] == nil else { return try await openKnown(manifest, mount: mount) }
        do { return try await openNew(manifest, mount: mount) } catch {
            // Peers must not wait for chunks that this node will not have.
            parts.cluster?.part(manifest.digest, manifest.keys, alone: alone(manifest.keys, but: manifest.digest))
            throw error
        }
    }

    /// The blobs of an image that no other image has.
    func alone(_ keys: [BlobKey], but digest: Digest) -> [BlobKey] {
        let others = Set(states.filter { $0.key != digest }.flatMap(\.value.keys))
        return keys.filter { !others.contains($0) }
    }

    /// Opens an image that the gate had when it was last asked.
    private func openKnown(
        _ manifest: ImageManifest, mount: Bool
    ) async throws -> (GateClient.Opened, [BlobParts]) {
        let blobs = try await prepare(manifest, mount: mount)
        do {
            let opened = try await inGate {
                try await parts.gate.openImage(
                    manifest.digest, mount: mount, blobCount: blobs.count, descriptors: [])
            }
            return (opened, blobs)
        } catch let error as AgentError where error.errno == ENOENT {
            return try await openNew(manifest, mount: mount)
        }
    }

    /// Opens an image by giving the gate all parts. The bootstrap, the largest part, is fetched while the others are.
    private func openNew(
        _ manifest: ImageManifest, mount: Bool
    ) async throws -> (GateClient.Opened, [BlobParts]) {
        let loader = parts.loader
        guard case .chunkd(let image) = manifest.content else { return try await openOrdinary(manifest, mount: mount) }
        async let bootstrap = loader.bootstrap(image.bootstrap, of: manifest)
        let blobs = try await prepare(manifest, mount: mount)
        var files = [try Self.sealed("manifest", manifest.bytes), try await bootstrap]
        for blob in blobs { files.append(try Self.sealed("index", blob.indexBytes)) }
        let opened = try await inGate { [files] in
            if let names = manifest.names {
                return try await parts.gate.openImage(manifest.digest, mount: mount, names: names, descriptors: files)
            }
            return try await parts.gate.openImage(
                manifest.digest, mount: mount, blobCount: blobs.count, descriptors: files)
        }
        return (opened, blobs)
    }

    /// Fetches all parts except the bootstrap, describes them to the pipeline and records them, before a reader can
    /// come.
    func prepare(_ manifest: ImageManifest, mount: Bool) async throws -> [BlobParts] {
        let blobs = try await parts.loader.blobs(of: manifest)
        parts.cluster?.share(blobs.map { ($0.key, $0.description.layout) }, of: manifest.digest)
        describe(blobs, isMounted: mount || isMounted(manifest.digest))
        await record(manifest, blobs, nil)
        return blobs
    }

    /// Tells the pipeline how to fetch the blobs.
    func describe(_ blobs: [BlobParts], isMounted: Bool) {
        for blob in blobs { parts.pipeline.post(.describe(blob.key, blob.description, isMounted: isMounted)) }
    }

    /// Tells peers that this node is interested in the image, and learns which others are, before any part is fetched.
    func join(_ manifest: ImageManifest, isMounting: Bool) async {
        guard let cluster = parts.cluster, let sharing = await sharing(of: manifest) else { return }
        await cluster.join(manifest, key: sharing.key, isMounting: isMounting)
    }

    struct SharingKey {
        /// The key for the image's names among peers; nil for a public image.
        let key: ManifestKey?
    }

    /// Nil when the image is not shared with peers.
    func sharing(of manifest: ImageManifest) async -> SharingKey? {
        let isPublic: Bool
        switch parts.sharing.policy(of: manifest.reference.name) {
        case .none: return nil
        case .publicImage: isPublic = true
        case .manifest: isPublic = false
        case .byCredentials: isPublic = await parts.loader.registry.isAnonymous(manifest.reference)
        }
        return SharingKey(key: isPublic ? nil : ManifestKey(manifest: manifest.bytes))
    }

    /// Offers the bootstrap to peers, from the gate. The gate must have the image.
    func offerBootstrap(of manifest: ImageManifest) {
        guard case .chunkd(let image) = manifest.content else { return }
        let gate = parts.gate
        parts.cluster?.offer(image.bootstrap.digest, of: manifest.digest) {
            try await gate.bootstrapFile(manifest.digest)
        }
    }

    /// Takes over the gate's data on an image: handles and residency go to the pipeline. Throws `gateAway` when the
    /// gate has been replaced since it sent them.
    func adopt(
        _ opened: GateClient.Opened, _ keys: [BlobKey], isDescribed: Bool
    ) async throws(AgentError) {
        let info = opened.info
        guard info.blobs.map(\.digest) == keys.map(\.blob) else {
            throw AgentError(.gateProtocol, "chunkgate reports unexpected blobs for \(info.manifest): try again")
        }
        var attachments: [BlobAttachment] = []
        for (blob, key) in zip(info.blobs, keys) {
            let size = (Int(blob.chunkCount) + 7) / 8
            let bits: [UInt8] =
                if blob.graduated || blob.residentCount == blob.chunkCount {
                    [UInt8](repeating: 0xFF, count: size)
                } else if blob.residentCount == 0 {
                    [UInt8](repeating: 0, count: size)
                } else {
                    try await parts.gate.residency(blob.handle, on: opened.connection)
                }
            attachments.append(
                BlobAttachment(
                    key: key, handle: blob.handle, chunkCount: Int(blob.chunkCount), rawSize: blob.rawSize,
                    residency: bits))
        }
        // There is no `await` from here on.
        guard parts.gate.current === opened.connection else { throw GateConnection.away }
        let hydration = states[info.manifest]?.hydration
        states[info.manifest] = State(info: info, keys: keys, isDescribed: isDescribed, hydration: hydration)
        parts.pipeline.post(.attach(connection: opened.connection.number, attachments))
    }

    /// Starts to fetch the rest of a mounted image, unless that is under way or the image is complete.
    func hydrate(_ digest: Digest) {
        guard let state = states[digest], let delay = policy.hydrateAfter(state.repository), state.info.mounted,
            state.isDescribed, state.hydration == nil,
            state.info.blobs.contains(where: { !$0.graduated && $0.residentCount < $0.chunkCount })
        else { return }
        states[digest]?.hydration = parts.pipeline.hydrate(state.keys, after: delay)
    }
}
