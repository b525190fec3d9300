import Access
import AgentTelemetry
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import Downloads
import Eviction
import Fetching
import ImageState
import Integrity
import LayerPulls
import LinuxSystem
import Logging
import OCISpec
import RegistryClient
import Telemetry

/// Gives the gate the files of a model, and decides which of its stored files the model may use.
@ImageActor
struct ModelPuller {
    /// Returns the manifest with the layers that have a trusted index.
    typealias IndexFinder = @ImageActor (ResolvedManifest) async -> ResolvedManifest

    private struct Grant: ModelGrant {
        let reference: Reference
    }

    /// Files whose keys are derived at once, with four small requests each.
    private static let proofsAtOnce: Int = 8

    let dependencies: ImageDependencies
    let table: ImageTable
    let recorder: ImageRecorder
    let images: ImagePuller
    let files: FilePuller
    let prover: Prover
    /// One pull per repository looks for indexes at a time. A second would find files that are not in the ledger yet.
    let lookups = KeyedSemaphore(each: 1, all: .max)

    /// The manifest with all its layers and file keys.
    func pull(_ manifest: ResolvedManifest, progress: @escaping PullProgress) async throws -> ResolvedManifest {
        if manifest.missingLayers.isEmpty {
            if manifest.hasModelGrant { return manifest }
            // The node's administrator may use any model on it, even while its origin is unavailable.
            if table.states[manifest.digest] != nil, manifest.request.requester?.isExclusive != true {
                var keyed: ResolvedManifest = await withKeys(await recorder.withOrigins(manifest))
                keyed.proofs.model = Grant(reference: keyed.request.reference)
                return keyed
            }
        }
        return try await images.space.keepingLayers(of: manifest) { try await admit(manifest, progress: progress) }
    }

    /// Adds the file keys to a model that is on the node. If they cannot be derived, a provisional one stands in.
    func withKeys(_ manifest: ResolvedManifest) async -> ResolvedManifest {
        guard dependencies.cluster != nil, await images.peers.sharing(of: manifest)?.isPublic == false else {
            return manifest
        }
        var keyed: ResolvedManifest = manifest
        do {
            // The origin is asked only if the ledger lacks a key. A cached model must not wait for its retries.
            let all: [FilePuller.Job] = try await RegistryClient.$retriesEnd.withValue(ContinuousClock.now) {
                try await jobs(for: manifest, at: manifest.reference, isPublic: false)
            }
            keyed.fileKeys = Self.keys(all)
        } catch {
            dependencies.logger.warning(
                "the files of a model are not shared with peers, because access to them could not be shown",
                metadata: ["manifest": "\(manifest.digest)", "error": "\(error)"])
            let key = ImageKey.random()
            keyed.key = manifest.key ?? key
            for layer in manifest.layers where layer.isFile { keyed.fileKeys[layer.diffID] = key.wireKey }
        }
        return keyed
    }

    /// Like `pull`, but throws `NotLazy` if a file would have to be downloaded.
    /// - Parameter entrusted: has the keys of the files; nil to derive them.
    func withoutDownload(_ requested: ResolvedManifest, _ entrusted: EntrustedImage?, find: @escaping IndexFinder)
        async throws -> ResolvedManifest
    {
        let origin: Reference = requested.request.reference
        let all: [FilePuller.Job]
        if let entrusted {
            all = try Self.distinctFiles(of: requested).map { file in
                guard let key = entrusted[LayerPair(stored: file.digest, content: file.content.layerID)]?.key else {
                    throw RegistryError(.unauthorized, "a peer has no key for a file of \(origin.name)")
                }
                return FilePuller.Job(file, FileAccess(secret: key, repository: origin.name))
            }
        } else {
            let sharing: SharingPolicy.Sharing? = await images.peers.sharing(of: requested, at: origin)
            all = try await jobs(for: requested, at: origin, isPublic: sharing?.isPublic == true)
        }
        var (manifest, needed) = try await lookUp(requested, all, find: find)
        guard needed.isEmpty, manifest.missingLayers.isEmpty else { throw PullRequest.NotLazy() }
        manifest.proofs.model = Grant(reference: origin)
        return manifest
    }

    /// Gives the gate the files that take no download. Returns the manifest with them, and the others.
    private func lookUp(_ requested: ResolvedManifest, _ all: [FilePuller.Job], find: @escaping IndexFinder)
        async throws -> (ResolvedManifest, needed: [FilePuller.Job])
    {
        var manifest: ResolvedManifest = requested
        manifest.fileKeys = Self.keys(all)
        let source: PieceSource = images.puller.source(requested.request.reference, for: requested, peers: nil)
        try await images.space.inGate { try await files.pull(all.filter { $0.file.data != nil }, from: source) }
        if manifest.request.usesIndexes { manifest = try await indexed(manifest, all, find: find) }
        return (manifest, try await needed(all, in: manifest))
    }

    /// Only the requested repository counts here. Others that have the same manifest say nothing about this request.
    /// - Parameter early: set if the manifest is only a part of the model.
    func admit(_ requested: ResolvedManifest, early: EarlyFiles? = nil, progress: @escaping PullProgress) async throws
        -> ResolvedManifest
    {
        let origin: Reference = requested.request.reference
        let sharing: SharingPolicy.Sharing? = await images.peers.sharing(of: requested, at: origin)
        let all: [FilePuller.Job] = try await jobs(
            for: requested, at: origin, isPublic: sharing?.isPublic == true)
        let (found, needed) = try await lookUp(requested, all) { await images.indexes.indexed($0) }
        var manifest: ResolvedManifest = found
        let fileBytes: UInt64 = needed.reduce(0) { $0 + $1.file.size }
        let archiveBytes: UInt64 = manifest.missingDiffIDs.reduce(0) { $0 + $1.descriptor.size }
        if !manifest.request.isStreamed {
            let bytes = files.unwritten(needed) + archiveBytes
            try await images.space.requireRoom(for: bytes, ifVolume: manifest.digest, named: origin.name)
            try await images.space.makeRoom(for: bytes, of: origin.name)
        }
        manifest = try await images.download(manifest) { done, _ in
            progress(min(done, archiveBytes), archiveBytes + fileBytes)
        }
        if !needed.isEmpty {
            let downloads: SpaceBudget = images.space.downloads
            let download: UInt64 = try await images.space.beginDownload(
                ofFiles: needed.reduce(into: [:]) { $0[$1.layer] = files.unwritten([$1]) },
                isOptional: manifest.request.isStreamed, isPreheat: requested.request.isPreheat)
            defer { downloads.end(download) }
            let written: UInt64 = fileBytes - min(fileBytes, files.unwritten(needed))
            let source: PieceSource = images.puller.source(
                origin, for: requested, peers: sharing == nil ? nil : dependencies.cluster)
            await images.space.prepare(isPreheat: requested.request.isPreheat)
            try await images.space.inGate {
                try await files.pull(needed, from: source, hold: early?.hold) {
                    downloads.note(download, done: $0 - min($0, written), of: fileBytes - written)
                    progress(archiveBytes + $0, archiveBytes + fileBytes)
                }
            }
            if let early { early.downloaded += needed } else { report(needed, of: manifest) }
            dependencies.metrics.layers["pulled"].increment(by: UInt64(needed.count))
            dependencies.logger.info(
                "files pulled",
                metadata: ["manifest": "\(manifest.digest)", "files": "\(needed.count)", "bytes": "\(fileBytes)"])
            manifest = await images.loader.located(manifest)
        }
        guard manifest.missingLayers.isEmpty else {
            throw AgentError(.incomplete, "files of \(origin.name) were removed in the meantime: try again")
        }
        manifest.proofs.model = Grant(reference: manifest.request.reference)
        return manifest
    }

    func report(_ jobs: [FilePuller.Job], of manifest: ResolvedManifest) {
        for job in jobs { report(job, of: manifest) }
    }

    private func report(_ job: FilePuller.Job, of manifest: ResolvedManifest) {
        let route: ExplainedRoute = LayerPlan.fileRoute(
            from: manifest.request.reference.name, isDuplicate: job.isDuplicate, isStreamed: manifest.request.isStreamed
        )
        var pull = ExplainedPull(
            layer: job.layer, method: route.method, whyNotLazy: manifest.fullReasons[job.layer]?.rawValue)
        pull.routes = [route]
        dependencies.reports.note(pull, of: manifest.digest)
    }

    /// One job for each distinct file with data. A key that the same repository has shown before is reused.
    private func jobs(
        for manifest: ResolvedManifest, at origin: Reference, isPublic: Bool
    ) async throws -> [FilePuller.Job] {
        let distinct: [FileList.File] = Self.distinctFiles(of: manifest)
        if isPublic { return distinct.map { FilePuller.Job($0, FileAccess(secret: nil, repository: origin.name)) } }
        // A bucket's manifest has taken reads of the same objects already.
        let hasBegun = Monitor(origin.originKind == .bucket && manifest.request.outage == nil)
        return try await distinct.concurrentMap(width: Self.proofsAtOnce) { [files, prover] file in
            let known: [FileAccess] = await files.ledger.entries(of: file.content.layerID)
            if let access = known.last(where: { $0.secret != nil && $0.repository == origin.name }) {
                return FilePuller.Job(file, access)
            }
            let proven = origin.name == manifest.request.reference.name ? manifest.request.provenFiles : nil
            if let access = proven?.withLock({ $0[file.content.layerID] }) { return FilePuller.Job(file, access) }
            let samples = try await prover.prove(.samples(file, hasBegun: hasBegun), at: origin, for: manifest)
            let access = FileAccess(file, at: origin, samples: samples)
            proven?.withLock { $0[file.content.layerID] = access }
            return FilePuller.Job(file, access)
        }
    }

    private static func distinctFiles(of manifest: ResolvedManifest) -> [FileList.File] {
        var seen: Set<FileContent> = []
        return manifest.image.files.filter { $0.size > 0 && seen.insert($0.content).inserted }
    }

    private static func keys(_ jobs: [FilePuller.Job]) -> [Digest: ManifestKey] {
        jobs.reduce(into: [:]) { $0[$1.layer] = $1.access.key }
    }

    /// Adds the files that have a trusted index. Only those with access obtain an index, so it counts like a download.
    private func indexed(_ manifest: ResolvedManifest, _ jobs: [FilePuller.Job], find: @escaping IndexFinder)
        async throws -> ResolvedManifest
    {
        try await lookups.run(manifest.request.reference.name) { @Sendable [files, images] in
            let claim: FileLedger.Claim = files.ledger.claim(jobs.reduce(into: [:]) { $0[$1.layer] = $1.access })
            defer { files.ledger.end(claim) }
            let before: ResolvedManifest = await images.loader.located(manifest)
            // A stored file also looks missing when the gate is too busy to answer.
            var absent: Set<Digest> = []
            for layer in before.missingLayers {
                do throws(AgentError) { _ = try await images.dependencies.gate.layerIndex(layer.diffID) } catch {
                    if error.refusal == .notFound { absent.insert(layer.diffID) }
                }
            }
            let after: ResolvedManifest = await find(before)
            let added: Set<Digest> = absent.subtracting(after.missingLayers.map(\.diffID))
            for job in jobs where added.contains(job.layer) && !claim.isContested(job.layer) {
                try await files.ledger.record(job.access, to: job.layer)
            }
            return after
        }
    }

    /// The files to download: those that the gate lacks, and those that it has only under other rights.
    private func needed(_ jobs: [FilePuller.Job], in manifest: ResolvedManifest) async throws -> [FilePuller.Job] {
        let missing: Set<Digest> = Set(manifest.missingLayers.map(\.diffID))
        var needed: [FilePuller.Job] = []
        for var job in jobs {
            if !missing.contains(job.layer), try await files.keep(job) {
                if await files.ledger.admits(job.access, to: job.layer) {
                    // This only saves deriving the key again, so a full disk is no reason to fail.
                    await tolerating("cannot record access to a file") {
                        try await files.ledger.record(job.access, to: job.layer)
                    }
                    continue
                }
                job.isDuplicate = true
            }
            needed.append(await files.resuming(job))
        }
        return needed
    }
}
