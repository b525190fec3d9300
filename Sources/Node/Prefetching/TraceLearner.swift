import AgentTelemetry
import Catalogue
import ChunkCore
import Cluster
import ControlAPI
import FetchScheduling
import Fetching
import ImageState
import LayerPulls
import Logging
import OCISpec

/// Records the start of each new image, and keeps the result for peers: docs/internals/formats/image.md,
/// "Learned traces".
@ImageActor
package final class TraceLearner {
    /// Limit of recordings at once: 64 × 8,192 runs × 24 bytes = 12 MiB at worst.
    private static let maxRecordings: Int = 64
    /// Limit of repositories whose last trace is remembered. When it is reached, all are forgotten.
    private static let maxRepositories: Int = 1024
    /// Time from the first read until the recording ends.
    private static let startTime: Duration = .seconds(60)
    /// Time from the mount until a recording without any read ends.
    private static let idleTime: Duration = .seconds(600)
    /// Interval at which new reads are stored, and so become available to peers.
    private static let storeInterval: Duration = .milliseconds(250)

    /// Time for which reads are still reported once all chunks are here, at most.
    private static let completeTime: Duration = .seconds(10)

    /// The pause after a search for reads, in multiples of its duration. Searches so take at most 5% of one CPU.
    private static let searchPause: Int = 19

    private let dependencies: ImageDependencies
    private let table: ImageTable
    /// Nil without peers.
    private let exchange: MetadataExchange?
    private let policy: SharingPolicy
    private let builds: TracedBuilds?
    /// A recording stays here until its last write has ended.
    private var recordings: [Digest: (id: UInt64, task: Task<Void, Never>)] = [:]

    /// The number of recordings that search for reads. They share the time for it.
    private var searchers: Int = 0

    /// The image of each repository whose trace was stored last.
    private var latest: [String: Digest] = [:]

    package nonisolated init(
        _ dependencies: ImageDependencies, _ table: ImageTable, _ exchange: MetadataExchange?, policy: SharingPolicy,
        isEnabled: Bool
    ) {
        (self.dependencies, self.table, self.exchange, self.policy) = (dependencies, table, exchange, policy)
        builds = exchange.map { TracedBuilds(LayerKeys(dependencies, $0.cluster, policy: policy), $0) }
        exchange?.sharesLearnedTraces = isEnabled
    }

    package func setEnabled(_ isEnabled: Bool) {
        exchange?.sharesLearnedTraces = isEnabled
        if !isEnabled { stopAll() }
    }

    /// Nil when no trace of this image may be recorded, requested or served.
    private func exchange(for manifest: ResolvedManifest) -> MetadataExchange? {
        exchange?.sharesLearnedTraces == true && policy.policy(of: manifest.reference.name) != .none ? exchange : nil
    }

    /// This node's learned trace of the image, or else a peer's, or else that of the previous build. The caller must
    /// apply the limits of `LearnedTrace`.
    package func find(for manifest: ResolvedManifest) async -> AccessTrace? {
        guard let exchange = exchange(for: manifest) else { return nil }
        if let stored: AccessTrace = await exchange.storedLearnedTrace(of: manifest) { return stored }
        let received: AccessTrace? = await exchange.learnedTrace(of: manifest)
        guard let trace = received == nil ? await carriedOver(to: manifest, exchange) : received else { return nil }
        // A node that has all of the image records nothing, but passes this on to the next build.
        if let checked = manifest.traceRules?.trace(of: trace.runs) { await store(checked, of: manifest, exchange) }
        return trace
    }

    /// What applies to this image of the repository's last trace on this node, or else on a peer.
    private func carriedOver(to manifest: ResolvedManifest, _ exchange: MetadataExchange) async -> AccessTrace? {
        if let previous: Digest = latest[manifest.reference.name],
            let trace = Self.part(of: await exchange.storedLearnedTrace(of: previous), in: manifest)
        {
            return trace
        }
        return Self.part(of: await builds?.trace(before: manifest), in: manifest)
    }

    /// The part of another build's trace that concerns layers of this image.
    private static func part(of old: AccessTrace?, in manifest: ResolvedManifest) -> AccessTrace? {
        guard let old, let rules = manifest.traceRules, let blobs = try? manifest.traceBlobs() else { return nil }
        return rules.trace(
            of: old.runs.compactMap { run in
                blobs.firstIndex(of: old.blobs[run.blob]).map { AccessTrace.Run(blob: $0, chunks: run.chunks) }
            })
    }

    private func store(_ trace: AccessTrace, of manifest: ResolvedManifest, _ exchange: MetadataExchange) async {
        await exchange.store(learned: trace, of: manifest)
        noteLatest(manifest)
    }

    private func noteLatest(_ manifest: ResolvedManifest) {
        if latest.count >= Self.maxRepositories { latest = [:] }
        latest[manifest.reference.name] = manifest.digest
    }

    /// Offers peers the trace that an earlier run of chunkd has stored.
    package func announce(_ manifest: ResolvedManifest) async {
        guard let exchange = exchange(for: manifest), await exchange.storedLearnedTrace(of: manifest) != nil else {
            return
        }
        exchange.announceLearnedTrace(of: manifest)
        if latest[manifest.reference.name] == nil { noteLatest(manifest) }
        await builds?.offer(manifest)
        if table.states[manifest.digest] == nil { builds?.withdraw(manifest.digest) }
    }

    /// The length of the image's stored trace; 0 without one.
    package func storedChunks(of image: Digest) async -> Int {
        await exchange?.storedLearnedTrace(of: image)?.chunkCount ?? 0
    }

    /// Keeps a peer's trace of an image that does not run here, if it is longer than the stored one.
    package func copy(of manifest: ResolvedManifest, from peer: NodeName) async {
        guard let exchange = exchange(for: manifest), let trace = await exchange.learnedTrace(of: manifest, from: peer),
            await trace.chunkCount > storedChunks(of: manifest.digest), table.states[manifest.digest] != nil
        else { return }
        await store(trace, of: manifest, exchange)
        await announce(manifest)
    }

    /// Begins to record at once. The recording is dropped if the lookup finds a published trace.
    package func start(_ manifest: ResolvedManifest, _ rules: LearnedTrace, _ lookup: TraceLookup) {
        guard let exchange = exchange(for: manifest), recordings.count < Self.maxRecordings else { return }
        let id: UInt64 = dependencies.fetchQueue.record(manifest.keys, isPassive: true)
        let previous: Task<Void, Never>? = recordings[manifest.digest]?.task
        previous?.cancel()
        let pulled: [UInt32] = pulledLayers(of: manifest)
        let task: Task<Void, Never> = Task {
            await previous?.value
            let found: FoundTraces = await lookup.value
            if found.published == nil {
                let search = Task { await findReads(in: pulled) }
                await learn(id, manifest, rules, received: found.learned, isSearched: !pulled.isEmpty, exchange)
                search.cancel()
            }
            dependencies.fetchQueue.post(.endRecording(id))
            if recordings[manifest.digest]?.id == id { recordings[manifest.digest] = nil }
        }
        recordings[manifest.digest] = (id, task)
    }

    /// The handles of the complete layers of an image for containers, whose reads the gate must search for. Layers
    /// that other images have are left out, since their page cache also shows what those have read.
    func pulledLayers(of manifest: ResolvedManifest) -> [UInt32] {
        guard let state = table.states[manifest.digest], table.status(of: manifest.digest).isOnlyLayers else {
            return []
        }
        return state.info.blobs.filter {
            $0.residentCount == $0.chunkCount && table.states.images(withHandle: $0.handle).count == 1
        }.map(\.handle)
    }

    /// Runs until it is cancelled, or a search fails. The reads reach the recording like any others.
    private func findReads(in layers: [UInt32]) async {
        guard !layers.isEmpty else { return }
        searchers += 1
        defer { searchers -= 1 }
        var spent: Duration = .zero
        while (try? await Task.sleep(for: max(Self.storeInterval, spent * Self.searchPause * searchers))) != nil {
            spent = .zero
            for layer in layers where !Task.isCancelled {
                // Its own task, so that the end of the recording does not count as an error.
                let search = Task { [gate = dependencies.gate] in
                    await toleratingAbsence("cannot find the reads of a layer") { try await gate.findReads(layer) }
                }
                guard let time: Duration = await search.value else { return }
                spent += time
            }
        }
    }

    /// Ends a recording. Its reads are kept.
    package func stop(_ digest: Digest) { recordings[digest]?.task.cancel() }

    package func stopAll() { for digest in recordings.keys { stop(digest) } }

    /// Ends a recording and waits for its last write, so that the image's trace can be withdrawn and removed.
    package func finish(_ digest: Digest) async {
        stop(digest)
        await recordings[digest]?.task.value
        builds?.withdraw(digest)
    }

    /// The numbers of the blobs that a mounted image of another repository has too, unless that image is public. The
    /// gate reports reads by blob, so that image's reads would reach the peers of this one.
    private func blobsOfOthers(in manifest: ResolvedManifest) -> Set<Int> {
        let (keys, repository): ([BlobKey], String) = (manifest.keys, manifest.reference.name)
        return Set(
            keys.indices.filter {
                table.states.hasPrivateReader(of: keys[$0], besides: manifest.digest, outside: repository)
            })
    }

    private func learn(
        _ id: UInt64, _ manifest: ResolvedManifest, _ rules: LearnedTrace, received: AccessTrace?,
        isSearched: Bool, _ exchange: MetadataExchange
    ) async {
        // This node's reads go first, so that they correct a wrong order. The rest of the known trace follows, since
        // reads of complete blobs, and of chunks that were read before, are invisible here.
        let known: [AccessTrace.Run] = (await exchange.storedLearnedTrace(of: manifest) ?? received)?.runs ?? []
        var end: ContinuousClock.Instant = .now + Self.idleTime
        var chunksRead: Int = 0
        var own: [AccessTrace.Run] = []
        var hidden: Set<Int> = blobsOfOthers(in: manifest)
        var stored: AccessTrace?
        while true {
            let isLast: Bool = Task.isCancelled || .now >= end
            let recorded: FetchEventQueue.Recorded = await dependencies.fetchQueue.recorded(id)
            hidden.formUnion(blobsOfOthers(in: manifest))
            if recorded.chunks > chunksRead || stored == nil {
                if chunksRead == 0, recorded.chunks > 0 { end = .now + Self.startTime }
                chunksRead = recorded.chunks
                own = rules.trace(of: own + recorded.runs.filter { !hidden.contains($0.blob) })?.runs ?? []
                if let trace = rules.trace(of: own + known), trace != stored {
                    await store(trace, of: manifest, exchange)
                    if stored == nil { await builds?.offer(manifest) }
                    stored = trace
                }
            }
            let isSilent: Bool = recorded.isComplete && !isSearched
            if isSilent { end = min(end, .now + Self.completeTime) }
            if isLast || chunksRead >= LearnedTrace.maxChunks { break }
            // If it is cancelled, the next turn is the last.
            try? await Task.sleep(for: Self.storeInterval * (isSilent && chunksRead == 0 ? 4 : 1))
        }
        guard !own.isEmpty, let stored else { return }
        let image: String = "\(manifest.reference)"
        dependencies.metrics.events.note(
            .traceRecorded, image, "\(stored.chunkCount) of \(stored.imageChunkCount) chunks, learned for peers")
        dependencies.logger.info(
            "access trace learned",
            metadata: ["image": "\(image)", "chunks": "\(stored.chunkCount)", "bytes": "\(stored.bytes)"])
    }
}

extension ResolvedManifest {
    /// Nil for a native image, whose chunk indexes the manifest does not carry.
    fileprivate var traceRules: LearnedTrace? {
        let indexes: [ChunkIndex] = devices.map(\.index.index)
        guard !indexes.isEmpty, let blobs = try? traceBlobs() else { return nil }
        return LearnedTrace(image: digest, blobs: blobs) { indexes[$0][$1].size }
    }
}
