import Access
import Catalogue
import ChunkCore
import Cluster
import Concurrency
import FetchScheduling
import Fetching
import ImageState
import LinuxSystem
import Logging
import OCISpec
import RegistryClient

/// Makes the repository of each pull a source of the incomplete layers that containerd gives its image.
///
/// containerd reuses a layer's snapshot for every image with that chain of diff IDs, and does not tell the snapshotter.
/// Without this, those images would depend on the repository and credentials of whoever pulled the layer first.
@ImageActor
package final class PullSources {
    /// Time in which containerd's own requests bring an image's documents. Docker Hub would count a second download.
    private static let documentsWait: Duration = .seconds(3)
    private static let lookupTimeout: Duration = .seconds(20)
    private static let maintenanceInterval: Duration = .seconds(10)
    /// Time in which containerd's images are reported: two intervals of `PulledImages`, and a second.
    private static let reportsWait: Duration = .seconds(7)
    /// Seconds after which containerd ends a pull's lease.
    private static let maxPullAge: Double = 86400

    private let dependencies: ImageDependencies
    private let table: ImageTable
    private let recorder: ImageRecorder
    nonisolated let documents: PulledDocuments
    let callers: PullCallers
    private let reused: ReusedLayers
    private var sourceTable = PullSourceTable()
    private var loading: Task<Void, Never>?
    /// The last write to the catalogue. The next one follows it.
    private var saving: Task<Void, Never>?
    private var isUpdateQueued: Bool = false
    private var nextMaintenance: ContinuousClock.Instant = .now
    /// The lookups that are running, or have failed for good.
    private var lookups: Set<PullSourceTable.Key> = []
    /// Those that have met an outage. They are repeated at the next maintenance.
    private var postponed: Set<PullSourceTable.Key> = []
    private let isForContainers: Bool
    private var outage = MirrorOutage(started: .now)
    private var awaitsReports: Bool
    /// Whether the mirror gives the agent the credentials of pulls.
    package nonisolated let keepsCredentials: Bool

    nonisolated init(
        _ dependencies: ImageDependencies, _ table: ImageTable, _ recorder: ImageRecorder, _ prover: Prover,
        forContainers: Bool, keepsCredentials: Bool
    ) {
        awaitsReports = forContainers
        self.keepsCredentials = keepsCredentials
        self.dependencies = dependencies
        self.table = table
        self.recorder = recorder
        isForContainers = forContainers
        documents = PulledDocuments(dependencies)
        callers = PullCallers(dependencies, documents)
        reused = ReusedLayers(dependencies, table, prover)
        guard keepsCredentials else { return }
        Task { @ImageActor [weak self] in
            while self?.outage.tick(at: .now) != nil { try await Task.sleep(for: MirrorOutage.tickInterval) }
        }
    }

    /// Whether containers run here, and no pull of this manifest or image index is on record.
    package func isNew(_ digest: Digest) async -> Bool {
        await load()
        return isForContainers && table.states[digest] == nil
            && !sourceTable.pulls.contains { $0.key.digest == digest && $0.value.isActive }
    }

    /// Records a pull of this manifest or image index. When it returns, the record survives a restart.
    /// - Parameter client: has only the pull's credentials.
    /// - Parameter hasCredential: the mirror has passed them on to the agent.
    package func noteMirrored(
        _ image: Reference, document: FetchedManifest?, by client: RegistryClient, hasCredential: Bool,
        keys: PullKeys
    ) async {
        if let digest = image.digest { outage.note(PullSourceTable.Key(image.name, digest), at: .now) }
        if isForContainers {
            let reader = Sampling.Reader(client, .pull(isKept: hasCredential && keepsCredentials), keys: keys)
            await callers.note(reader, of: image, document: document)
        }
        await note(image, document: document)
    }

    func note(_ image: Reference, document: FetchedManifest?) async {
        guard let digest = image.digest else { return }
        await load()
        let key = PullSourceTable.Key(image.name, digest)
        if let document { documents.keep(document) }
        sourceTable.note(key, now: WallClock.seconds)
        // This pull may have brought better credentials.
        lookups.remove(key)
        if case .manifest(let manifest)? = document?.document {
            await recorder.addSource(image.name, of: manifest.layers.prefix(PullSourceTable.maxLayers).map(\.digest))
        }
        update()
        await save()
    }

    /// Records an image that containerd lists, if one of these layers is incomplete, and returns whether that is so.
    /// Looking up the other images would only cost their registries requests.
    package func note(_ image: Reference, with layers: Set<Digest>) async -> Bool {
        let isNeeded: Bool = table.states.values.contains { state in
            state.info.blobs.contains { !$0.fullyCached && layers.contains($0.digest) }
        }
        guard isNeeded, let digest = image.digest else { return false }
        await load()
        if sourceTable.pulls[PullSourceTable.Key(image.name, digest)]?.isActive != true {
            await note(image, document: nil)
        }
        return true
    }

    /// Whether a running pull of this snapshot may have bypassed the mirror with credentials that the agent would keep.
    /// - Parameter beganAt: in Unix seconds; nil for now.
    package func mayHaveMissedPull(of chain: Digest, beganAt: Double?) -> Bool {
        keepsCredentials && outage.mayHaveHidden(pullOfAge: Self.age(beganAt), at: .now) { mayHave(chain, $0) }
    }

    /// The pull with only those repositories whose credentials the agent may lack. Nil if there are none.
    package func unseenPart(of pull: ReusingPull, beganAt: Double?) async -> ReusingPull? {
        var unseen: ReusingPull = pull
        if keepsCredentials {
            // containerd's leases may have whole seconds.
            let repositories = unpinnedRepositories(since: (beganAt ?? WallClock.seconds) - 1)
            if sourceTable.pulls.keys.contains(where: {
                repositories.contains($0.repository) && mayHave(pull.chain, $0)
            }) {
                unseen.images = [nil]
                return unseen
            }
            if outage.wasOver(at: .now - Self.age(beganAt)) { return nil }
            await load()
            let seen = sourceTable.pulls.filter { $1.isActive && mayHave(pull.chain, $0) }.keys
            unseen.remove(seen: seen.map(\.repository))
        }
        return unseen.images.isEmpty ? nil : unseen
    }

    package func judge(_ pull: ReusingPull) async -> ReusingPull.Verdict { await reused.judge(pull, self) }

    /// Completes a native image whose pull could not pin its credential. containerd gets other such images instead.
    package func judgeStart(of image: Digest) async -> ReusingPull.Verdict {
        guard keepsCredentials, let repository = table.states[image]?.repository,
            unpinnedRepositories(since: WallClock.seconds - PullSourceTable.gracePeriod).contains(repository.name)
        else { return .proceed }
        var pull = ReusingPull(chain: image, origin: image, image: repository)
        pull.images = [nil]
        return await judge(pull)
    }

    private func unpinnedRepositories(since time: Double) -> Set<String> {
        dependencies.registry.pullCredentials?.repositoriesWithUnpinnedPulls(since: time) ?? []
    }

    private func mayHave(_ chain: Digest, _ key: PullSourceTable.Key) -> Bool {
        sourceTable.pulls[key]?.layers?.contains { $0.chain ?? chain == chain } ?? true
    }

    private static func age(_ beganAt: Double?) -> Duration {
        .seconds(beganAt.map { min(max(0, WallClock.seconds - $0), maxPullAge) } ?? 0)
    }

    /// Keeps refusals from failing readers until the pulls that this process has missed can have been reported.
    func awaitReports(if hasIncompleteImages: Bool) {
        guard exchange(&awaitsReports, with: false), hasIncompleteImages else { return }
        dependencies.fetchQueue.post(.beginRegistration)
        Task {
            // This task is never cancelled.
            try? await Task.sleep(for: Self.reportsWait)
            dependencies.fetchQueue.post(.endRegistration)
        }
    }

    /// Tells the fetch engine the sources of the layers that are incomplete now. No refusal fails a reader until then.
    func update() {
        guard !isUpdateQueued, loading == nil || sourceTable.hasActive else { return }
        isUpdateQueued = true
        dependencies.fetchQueue.post(.beginRegistration)
        Task {
            isUpdateQueued = false
            await refresh()
            dependencies.fetchQueue.post(.endRegistration)
        }
    }

    func maintain() async {
        guard .now >= nextMaintenance else { return }
        nextMaintenance = .now + Self.maintenanceInterval
        callers.expire()
        await load()
        await releaseCredentials(in: dependencies.registry.pullCredentials) { pin, incomplete in
            sourceTable.needsCredential(
                PullSourceTable.Key(pin.repository, pin.image), pulledAt: pin.pulledAt, incomplete: incomplete,
                now: WallClock.seconds, isOnNode: isOnNode)
        }
        await releaseCredentials(in: dependencies.registry.requestCredentialStore) { pin, incomplete in
            let isRecent = abs(WallClock.seconds - pin.pulledAt) < PullSourceTable.gracePeriod
            guard let state = table.states[pin.image], state.info.mounted else { return isRecent }
            return state.names.contains(where: incomplete.contains)
        }
        guard sourceTable.hasActive else { return }
        lookups.subtract(exchange(&postponed, with: []))
        await refresh()
        await table.readListings(dependencies)
        guard table.isComplete else { return }
        sourceTable.expire(now: WallClock.seconds, isOnNode: isOnNode)
        lookups.formIntersection(sourceTable.unresolved)
        await save()
    }

    /// Unpins the credentials of the pulls or mounts whose images are complete or gone.
    private func releaseCredentials(
        in store: PullCredentialStore?, isNeeded: (PullCredentialStore.Pin, _ incomplete: Set<Digest>) -> Bool
    ) async {
        guard let store, case let pins = await store.pins(), !pins.isEmpty,
            await table.readListings(dependencies), case let generation = table.states.generation,
            let images = await toleratingAbsence(
                "cannot list chunkgate's images", { try await dependencies.gate.list() }),
            table.isComplete, table.states.generation == generation
        else { return }
        let incomplete = Set(images.flatMap(\.blobs).filter { !$0.fullyCached }.map(\.digest))
        await store.release(pins.filter { !isNeeded($0, incomplete) })
    }

    /// The repositories from which these incomplete blobs may have to be read, so that their credentials must stay.
    func repositories(of names: Set<Digest>) async -> Set<String> {
        guard !names.isEmpty else { return [] }
        await load()
        await table.readListings(dependencies)
        let sources: [Digest: [PullSourceTable.Source]] = sourceTable.sources(of: names, isOnNode: isOnNode)
        return Set(sources.values.joined().map(\.repository) + sourceTable.unresolved.map(\.repository))
    }

    func refresh() async {
        await load()
        guard sourceTable.hasActive else { return }
        let incomplete: [BlobKey] = await dependencies.fetchQueue.incompleteLayers()
        guard !incomplete.isEmpty else { return }
        for key in sourceTable.unresolved where lookups.insert(key).inserted { lookUp(key) }
        await table.readListings(dependencies)
        guard table.isComplete else { return }
        let sources: [Digest: [PullSourceTable.Source]] = sourceTable.sources(
            of: Set(incomplete.map(\.blob)), isOnNode: isOnNode)
        var pulled: [BlobKey: [PulledBlob]] = [:]
        for key in incomplete { pulled[key] = (sources[key.blob] ?? []).compactMap(Self.blob) }
        dependencies.fetchQueue.post(.pulled(pulled))
    }

    /// The chain counts, not the layer alone, so that a pull's credentials serve only the snapshots of its own image.
    private func isOnNode(_ layer: PullSourceTable.Layer) -> Bool {
        table.states.has(layer.chain.map { .listed(.chain($0)) } ?? .name(layer.name))
    }

    private static func blob(_ source: PullSourceTable.Source) -> PulledBlob? {
        let stored = Descriptor(mediaType: "", digest: source.layer.digest, size: source.layer.size)
        return (try? Reference(source.repository)).map {
            PulledBlob(stored, compression: source.layer.compression, in: $0)
        }
    }

    // MARK: - Looking up layers

    /// Each lookup has its own task, since another tenant's repository may hang.
    private func lookUp(_ key: PullSourceTable.Key) {
        dependencies.fetchQueue.post(.beginRegistration)
        Task {
            defer { dependencies.fetchQueue.post(.endRegistration) }
            do {
                guard let layers = try await layers(of: key) else { return }
                sourceTable.resolve(key.digest, to: layers)
            } catch {
                if (error as? RegistryError)?.isOutage ?? true { postponed.insert(key) }
                dependencies.logger.info(
                    "the layers of a pulled image are not known, so its repository is not a source of them",
                    metadata: ["image": "\(key.repository)@\(key.digest)", "error": "\(error)"])
                return
            }
            await refresh()
            await save()
        }
    }

    /// Nil if another lookup has found them meanwhile.
    private func layers(of key: PullSourceTable.Key) async throws -> [PullSourceTable.Layer]? {
        let image: Reference = try Reference(key.repository).byDigest(key.digest)
        if let local = try? await documents.layers(of: image, mayDownload: false) { return local }
        try await Task.sleep(for: Self.documentsWait)
        guard sourceTable.unresolved.contains(key) else { return nil }
        return try await withTimeout(Self.lookupTimeout) { [documents] in
            try await documents.layers(of: image, mayDownload: true)
        }
    }

    // MARK: - The catalogue

    private func load() async {
        loading =
            loading
            ?? Task {
                let rows: [CataloguePull]? = await recorder.attempt {
                    try await $0.pulls(limit: PullSourceTable.maxPulls)
                }
                var pulls: [PullSourceTable.Key: PullSourceTable.Pull] = [:]
                for row in rows ?? [] {
                    let layers = row.layers.flatMap {
                        try? OCIJSON.decode([PullSourceTable.Layer].self, from: Array($0.utf8))
                    }
                    pulls[row.key] = PullSourceTable.Pull(
                        pulledAt: row.pulledAt, isActive: row.isActive, layers: layers)
                }
                sourceTable = PullSourceTable(pulls)
            }
        await loading?.value
    }

    private func save() async {
        var rows: [PullSourceTable.Key: CataloguePull?] = [:]
        for key in sourceTable.takeChanged() {
            let row: CataloguePull? = sourceTable.pulls[key].map { pull in
                let layers: [UInt8]? = pull.layers.flatMap { try? OCIJSON.encode($0) }
                return CataloguePull(
                    key, pulledAt: pull.pulledAt, isActive: pull.isActive,
                    layers: layers.map { String(decoding: $0, as: UTF8.self) })
            }
            rows.updateValue(row, forKey: key)
        }
        if !rows.isEmpty {
            saving = Task { [previous = saving, rows] in
                await previous?.value
                await recorder.attempt { try await $0.update(pulls: rows) }
            }
        }
        await saving?.value
    }
}
