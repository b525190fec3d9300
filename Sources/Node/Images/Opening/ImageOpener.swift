import Access
import AgentTelemetry
import Catalogue
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import Eviction
import FetchScheduling
import Fetching
import Glibc
import ImageState
import LayerPulls
import LazyIndex
import LinuxSystem
import OCISpec
import Prefetching
import RegistryClient
import Telemetry

/// Has the gate open an image of any kind, and tells the fetch engine, the catalogue and peers about it.
@ImageActor
package struct ImageOpener {
    let dependencies: ImageDependencies
    let table: ImageTable
    let locks: ImageLocks
    let kinds: ImageKinds
    let resolver: ImageResolver
    let recorder: ImageRecorder
    let peers: ImagePeers
    let space: SpaceManager
    let evictor: Evictor
    let hydrator: Hydrator
    let replayer: TraceReplayer
    let pulls: PullSources
    let access: ImageAccess
    /// Requests for a new native image from one repository take turns, so that only the first downloads its parts.
    let nativeTurns = KeyedSemaphore(each: 1, all: .max)

    /// What a request has for a new native image when it takes the image's lock.
    private struct Fetched {
        let documents: [File]
        let lookup: TraceLookup?
    }

    /// A proof takes a second attempt. A further one follows only if images come or go meanwhile.
    private static let maxAttempts: Int = 4

    /// Pulls an image and makes the gate open it, and mount it if `mount` is true.
    /// - Parameter isWanted: if it is false once the parts of a new native image have arrived, that is not mounted.
    package func open(
        _ manifest: ResolvedManifest, name: String?, mount: Bool, progress: @escaping PullProgress = { _, _ in },
        isWanted: @escaping @Sendable () -> Bool = { true }
    ) async throws -> GateProtocol.ImageInfo {
        let admission: ImageAccess.Admission = try await access.admit(manifest)
        if case .chunkd = manifest.content, table.states[manifest.digest] == nil {
            return try await nativeTurns.run("\(manifest.request.reference.name)@\(manifest.digest)") { @Sendable in
                try await locks.holding(manifest.digest) {
                    try await openNative(manifest, admission, name: name, mount: mount, isWanted)
                }
            }
        }
        return try await space.keepingLayers(of: manifest) {
            let pulled: ResolvedManifest = try await download(manifest, progress)
            do { return try await openDownloaded(pulled, admission, name: name, mount: mount, progress) } catch
                where Self.hasLostLayer(pulled, error)
            {
                let again: ResolvedManifest = try await download(await resolver.loader.located(pulled), progress)
                return try await openDownloaded(again, admission, name: name, mount: mount, progress)
            }
        }
    }

    /// Gets the parts without the image's lock, so that a slow repository does not delay a pull from another one.
    private func openNative(
        _ requested: ResolvedManifest, _ admission: ImageAccess.Admission, name: String?, mount: Bool,
        _ isWanted: @Sendable () -> Bool
    ) async throws -> GateProtocol.ImageInfo {
        var isNew: Bool { table.states[requested.digest] == nil }
        let manifest: ResolvedManifest = await peers.deciding(try await pull(await recorder.withOrigins(requested)))
        let lookup: TraceLookup? = mount && isNew ? replayer.lookForTrace(manifest, known: nil) : nil
        do {
            await locks.exclusively(manifest.digest) { if isNew { await joinPeers(manifest) } }
            var fetched: Fetched?
            if isNew {
                let kind: any ImageKind = kinds.of(manifest)
                async let documents: [File] = kind.documents()
                // The content store keeps the chunk indexes and seek tables.
                _ = try await kind.blobs(isNew: true)
                fetched = Fetched(documents: try await documents, lookup: lookup)
            }
            let mounts = mount && isWanted()
            if !mounts, let documents = fetched?.documents {
                lookup?.cancel()
                fetched = Fetched(documents: documents, lookup: nil)
            }
            return try await authorizeAndOpen(manifest, admission, name: name, mount: mounts, fetched: fetched) {
                try await pull($0)
            }
        } catch {
            lookup?.cancel()
            await locks.exclusively(manifest.digest) { if isNew { leavePeers(manifest) } }
            throw error
        }
    }

    /// The repository that opens an image decides how it is shared, and not one that is still downloading its parts. The
    /// caller holds the image's lock.
    func joinPeers(_ manifest: ResolvedManifest) async {
        if table.states[manifest.digest] == nil,
            let joined = dependencies.cluster?.images.repository(of: manifest.digest),
            joined != manifest.reference.name
        {
            leavePeers(manifest)
        }
        await peers.join(manifest, isMounting: true)
    }

    /// Peers must not wait for parts and chunks that this node will not have.
    func leavePeers(_ manifest: ResolvedManifest) {
        dependencies.cluster?.images.part(manifest.digest, alone: table.alone(manifest.keys, but: manifest.digest))
    }

    /// Gets the missing layers without the image's lock, which its readers need after a reload of the gate, and pods for
    /// their pulls.
    private func download(_ manifest: ResolvedManifest, _ progress: @escaping PullProgress) async throws
        -> ResolvedManifest
    {
        if manifest.isModel { return try await pull(manifest, progress: progress) }
        if manifest.missingLayers.isEmpty { return manifest }
        return try await locks.holding(manifest.digest) {
            try await pull(await recorder.withOrigins(manifest), progress: progress)
        }
    }

    /// Mounts an image that the caller has pulled without its lock, and whose layers the caller still protects.
    func mount(pulled manifest: ResolvedManifest, name: String) async throws {
        let admission: ImageAccess.Admission = try await access.admit(pulled: manifest)
        do {
            _ = try await authorizeAndOpen(manifest, admission, name: name, mount: true) { $0 }
        } catch  where Self.hasLostLayer(manifest, error) {
            _ = try await open(await resolver.loader.located(manifest), name: name, mount: true)
        }
    }

    /// Opens what the gate has of an image again, without mounting it. Of an image for containers, that is only the layers
    /// that they need now. Returns the manifest with these.
    @discardableResult
    package func reopen(_ stored: ResolvedManifest) async throws -> (ResolvedManifest, GateProtocol.ImageInfo) {
        let found: (ResolvedManifest, GateProtocol.ImageInfo)? = try await locks.exclusively(stored.digest) {
            guard let opened = try await dependencies.gate.find(stored.digest) else {
                if table.status(of: stored.digest).isWhole { return nil }
                throw AgentError(.notFound, "image \(stored.digest) was removed")
            }
            return opened.info.isPartial ? try await follow(opened, stored) : nil
        }
        if let found { return found }
        let whole: ResolvedManifest = stored.scoped(to: nil)
        return (whole, try await open(whole, name: nil, mount: false))
    }

    /// Serves what the gate has of an image now, if anything. It never pulls: containerd may be removing the image's
    /// layers one by one. The caller holds the image's lock.
    /// - Parameter replaysTrace: containerd has just mounted it without a request to this agent.
    func serve(_ opened: GateClient.Opened, replaysTrace: Bool = false) async throws {
        let stored: ResolvedManifest = try await resolver.storedManifest(opened.info.manifest)
        if opened.info.isPartial {
            _ = try await follow(opened, stored)
        } else {
            _ = try await openNow(
                access.authorize(stored.scoped(to: nil), access.admit(opened), isForUse: false), name: nil,
                mount: false,
                replaysTrace: replaysTrace)
        }
    }

    /// Makes an image independent of containerd's snapshots, which may take layers that containerd has unpacked.
    package func makeComplete(_ digest: Digest) async throws {
        guard table.status(of: digest).isOnlyLayers else { return }
        _ = try await open(try await resolver.storedManifest(digest).scoped(to: nil), name: nil, mount: false)
    }

    /// Serves the layers that the gate has of an image for containers. The caller holds the image's lock.
    func follow(
        _ opened: GateClient.Opened, _ stored: ResolvedManifest
    ) async throws -> (ResolvedManifest, GateProtocol.ImageInfo) {
        let manifest: ResolvedManifest = stored.scoped(to: opened.info)
        // A layer whose index could not be read must not be dropped, since it may have readers.
        try Self.require(manifest.keys, in: opened.info)
        evictor.forgetBlobs(of: manifest.digest, but: manifest.keys)
        await peers.join(manifest, isMounting: false)
        let blobs: [BlobParts] = try await prepare(manifest, mount: true, isNew: false)
        try await adopt(opened, as: manifest, isServed: true, pulled: blobs)
        registerBlobs(blobs, isMounted: true)
        noteOrigin(of: manifest)
        pulls.update()
        dependencies.fetchQueue.post(.shared(manifest.keys))
        hydrator.start(manifest.digest)
        recorder.addLocations(blobs)
        space.noteOpened(manifest.digest, blobs)
        return (manifest, opened.info)
    }

    func noteOrigin(of manifest: ResolvedManifest) {
        guard var state: ImageTable.State = table.states[manifest.digest] else { return }
        (state.repository, state.isPublic) = (
            manifest.reference, dependencies.cluster?.images.isPublic(manifest.digest) == true
        )
        state.leansOnPeers = manifest.devices.contains { !$0.layer.mayBeLazy }
        table.states[manifest.digest] = state
        // Otherwise the next removal would read the documents of all images that came since the last one.
        if table.states.unlisted.contains(manifest.digest) {
            table.states.note(ManifestListing(manifest.image), of: manifest.digest)
        }
    }

    /// Whether a layer was removed meanwhile, with another image.
    private static func hasLostLayer(_ manifest: ResolvedManifest, _ error: any Error) -> Bool {
        (error as? AgentError)?.errno == ENOENT && !manifest.devices.isEmpty
    }

    /// The manifest with all its blobs known, after downloading whatever that takes.
    package func pull(
        _ manifest: ResolvedManifest, progress: @escaping PullProgress = { _, _ in }
    ) async throws -> ResolvedManifest {
        await resolver.named(try await kinds.of(manifest).pull(progress: progress))
    }

    private func openDownloaded(
        _ manifest: ResolvedManifest, _ admission: ImageAccess.Admission, name: String?, mount: Bool,
        _ progress: @escaping PullProgress
    ) async throws -> GateProtocol.ImageInfo {
        // No layer is missing, but the names of the blobs depend on what the node has now.
        try await authorizeAndOpen(manifest, admission, name: name, mount: mount) {
            try await pull($0, progress: progress)
        }
    }

    /// Leaves the image's lock for a proof, so that a slow repository delays no other tenant.
    /// - Parameter update: brings the manifest up to date, under the lock.
    private func authorizeAndOpen(
        _ pulled: ResolvedManifest, _ admitted: ImageAccess.Admission, name: String?, mount: Bool,
        fetched: Fetched? = nil,
        update: @ImageActor (ResolvedManifest) async throws -> ResolvedManifest
    ) async throws -> GateProtocol.ImageInfo {
        let manifest: ResolvedManifest = await peers.deciding(await recorder.withOrigins(pulled))
        let isForUse: Bool = mount || name != nil || manifest.request.priority == .prefetch
        var admission: ImageAccess.Admission = admitted
        for _ in 0..<Self.maxAttempts {
            do {
                return try await locks.exclusively(manifest.digest) { [admission] in
                    let current: ResolvedManifest = try await update(await recorder.withOrigins(manifest))
                    return try await openNow(
                        access.authorize(current, admission, isForUse: isForUse), name: name, mount: mount,
                        fetched: fetched)
                }
            } catch let unproven as ImageAccess.Unproven {
                admission = try await locks.holding(manifest.digest) { [access, kinds, admission] in
                    try await access.prove(unproven, admission) { try await kinds.of($0).blobs(isNew: false) }
                }
            }
        }
        throw AgentError(.incomplete, "layers of image \(manifest.digest) were removed in the meantime: try again")
    }

    /// `ImageAccess.challenge`, for a pulled image that may be new to the node.
    package func challenge(_ manifest: ResolvedManifest) async throws -> ResolvedManifest {
        try await access.challenge(manifest, try await kinds.of(manifest).blobs(isNew: true), only: nil)
    }

    private func openNow(
        _ image: AuthorizedImage, name: String?, mount: Bool, replaysTrace: Bool = false, fetched: Fetched? = nil
    ) async throws -> GateProtocol.ImageInfo {
        let manifest: ResolvedManifest = image.manifest
        let known: GateProtocol.ImageInfo? = image.known
        // The trace is looked for while the parts of the image are fetched, so that it is here before the first read.
        var lookup: TraceLookup? = known == nil ? fetched?.lookup : nil
        if lookup == nil, mount || replaysTrace {
            lookup = replayer.lookForTrace(manifest, known: replaysTrace ? nil : known)
        }
        do {
            await joinPeers(manifest)
            var (opened, blobs) = try await openKnownOrNew(image, fetched?.documents, mount: mount)
            if image.isClaimed, table.claim(manifest.digest) { await evictor.kept.sendToGate() }
            var tries = 0
            while true {
                if manifest.request.inheritedLayers != nil, opened.info.blobs.map(\.digest) != manifest.keys.map(\.blob)
                {
                    // Another request needs further layers of the image.
                    lookup?.cancel()
                    await recorder.record(name, of: manifest, blobs)
                    return try await follow(opened, await resolver.loader.located(manifest)).1
                }
                // Only now, since containers may be reading layers that the request does not name.
                if known?.isPartial == true { evictor.forgetBlobs(of: manifest.digest, but: manifest.keys) }
                do throws(AgentError) {
                    try await adopt(opened, as: manifest, isServed: true, pulled: blobs)
                    break
                } catch {
                    tries += 1
                    guard error.code == .gateAway, tries < SpaceManager.gateTries else { throw error }
                }
                // The gate was replaced after it opened the image. The new gate has its own handles.
                (opened, blobs) = try await openKnown(image, mount: mount)
            }
            await publish(manifest, blobs, name: name)
            if let lookup {
                let isComplete: Bool = opened.info.blobs.allSatisfy { $0.residentCount == $0.chunkCount }
                replayer.replay(lookup, manifest, blobs, isComplete: isComplete, isSpaceLow: space.isSpaceLow)
            }
            if mount, manifest.request.inheritedLayers == nil {
                await space.reserve(forHydrationOf: manifest.digest, isRequested: true)
                // A pod depends on a volume's sources as it does on its image's.
                if manifest.request.requester?.isExclusive == true { hydrator.hasten(manifest.digest) }
            }
            return opened.info
        } catch {
            lookup?.cancel()
            if known?.isPartial == true { await restore(after: manifest) }
            throw error
        }
    }

    /// Tells the catalogue, peers and background work about an image that was opened and adopted.
    func publish(_ manifest: ResolvedManifest, _ blobs: [BlobParts], name: String?) async {
        // An image with the same blobs may have been removed meanwhile.
        registerBlobs(blobs, isMounted: table.isMounted(manifest.digest))
        await recorder.record(name, of: manifest, blobs)
        let kind: any ImageKind = kinds.of(manifest)
        kind.offerToPeers()
        noteOrigin(of: manifest)
        pulls.update()
        hydrator.start(manifest.digest)
        if hydrator.requestedForContainers.contains(manifest.digest) { hydrator.hasten(manifest.digest) }
        recorder.addLocations(blobs)
        space.noteOpened(manifest.digest, blobs)
        kind.guideReadAhead()
    }

    /// Goes back to the layers that containers have of an image, after a request for others has failed.
    func restore(after failed: ResolvedManifest) async {
        guard let keys: [BlobKey] = table.states[failed.digest]?.keys, keys != failed.keys else { return }
        dependencies.fetchQueue.post(.removed(failed.digest, failed.keys.filter { !keys.contains($0) }))
        await toleratingAbsence("cannot restore an image's layers after a failed pull") { () async throws -> Void in
            guard let opened = try await dependencies.gate.find(failed.digest), opened.info.isPartial else { return }
            _ = try await follow(opened, await resolver.loader.located(failed))
        }
    }

    private func openKnownOrNew(_ image: AuthorizedImage, _ documents: [File]?, mount: Bool) async throws -> (
        GateClient.Opened, [BlobParts]
    ) {
        let manifest: ResolvedManifest = image.manifest
        guard table.states[manifest.digest] == nil else { return try await openKnown(image, mount: mount) }
        do { return try await openNew(image, documents, mount: mount) } catch {
            leavePeers(manifest)
            dependencies.fetchQueue.post(.removed(manifest.digest, manifest.keys))
            throw error
        }
    }

    /// Opens an image that the gate had when it was last asked.
    private func openKnown(_ image: AuthorizedImage, mount: Bool) async throws -> (GateClient.Opened, [BlobParts]) {
        let manifest: ResolvedManifest = image.manifest
        if manifest.request.inheritedLayers != nil { return try await openNew(image, mount: mount) }
        let blobs = try await prepare(manifest, mount: mount, isNew: false)
        do {
            let opened = try await space.inGate { try await image.reopen(in: dependencies.gate, blobs, mount: mount) }
            return opened.info.isPartial ? try await openNew(image, mount: mount) : (opened, blobs)
        } catch let error as AgentError where error.errno == ENOENT {
            return try await openNew(image, mount: mount)
        }
    }

    /// Opens an image by giving the gate all parts.
    /// - Parameter documents: nil unless they were fetched ahead.
    private func openNew(_ image: AuthorizedImage, _ documents: [File]? = nil, mount: Bool) async throws -> (
        GateClient.Opened, [BlobParts]
    ) {
        let blobs: [BlobParts] = try await prepare(image.manifest, mount: mount, isNew: true)
        let files: [File] = if let documents { documents } else { try await kinds.of(image.manifest).documents() }
        // Before the gate has the pull, since chunksnap may then take its layers at any time.
        if image.manifest.request.inheritedLayers != nil {
            try await space.reserve(forPullOf: image.manifest.request.reference.name, blobs)
        }
        return (
            try await space.inGate { try await image.open(in: dependencies.gate, files, blobs, mount: mount) }, blobs
        )
    }

    /// Fetches all parts except the bootstrap, registers them with the fetch engine and records them, before a reader
    /// can come.
    func prepare(_ manifest: ResolvedManifest, mount: Bool, isNew: Bool) async throws -> [BlobParts] {
        let blobs = try await kinds.of(manifest).blobs(isNew: isNew)
        dependencies.cluster?.images.share(blobs.map { ($0.key, $0.description.layout) }, of: manifest.digest)
        registerBlobs(blobs, isMounted: mount || table.isMounted(manifest.digest))
        await recorder.record(manifest, blobs, nil)
        return blobs
    }

    /// Tells the fetch engine how to fetch the blobs.
    func registerBlobs(_ blobs: [BlobParts], isMounted: Bool) {
        for blob in blobs { dependencies.fetchQueue.post(.register(blob.key, blob.description, isMounted: isMounted)) }
    }

    /// Joins the peers of an image that the gate already has, and offers it to them.
    func share(_ stored: ResolvedManifest) async throws {
        var manifest: ResolvedManifest = stored.isModel ? await kinds.models.withKeys(stored) : stored
        manifest.request.isRestored = true
        let kind: any ImageKind = kinds.of(manifest)
        await peers.join(manifest, isMounting: table.isMounted(manifest.digest))
        let blobs: [BlobParts] = try await kind.blobs(isNew: false)
        dependencies.cluster?.images.share(blobs.map { ($0.key, $0.description.layout) }, of: manifest.digest)
        // Peers may ask this node to fetch chunks, even of images that have no reader here.
        registerBlobs(blobs, isMounted: table.isMounted(manifest.digest))
        noteOrigin(of: manifest)
        kind.offerToPeers()
        dependencies.fetchQueue.post(.shared(manifest.keys))
        await replayer.learner.announce(manifest)
    }

    private static func require(_ keys: [BlobKey], in info: GateProtocol.ImageInfo) throws(AgentError) {
        guard info.blobs.map(\.digest) == keys.map(\.blob) else {
            throw AgentError(.gateProtocol, "chunkgate reports unexpected blobs for \(info.manifest): try again")
        }
    }

    /// Passes the gate's handles and residency maps of an image to the fetch engine. Throws `gateAway` when the gate has
    /// been replaced since it sent them.
    /// - Parameter pulled: those that are new to the node count as bytes of a plain pull.
    func adopt(
        _ opened: GateClient.Opened, as manifest: ResolvedManifest, isServed: Bool, pulled: [BlobParts] = []
    ) async throws(AgentError) {
        let state = ImageTable.State(
            info: opened.info, keys: manifest.keys, lacksUpperLayers: manifest.lacksUpperLayers(in: opened.info))
        // The Hub service counts what its clients take.
        try await attach(
            state, on: opened.connection, .loaded(isServed: isServed),
            pulled: manifest.request.isStreamed ? [] : pulled)
    }

    /// The same for blobs under any keys.
    func attach(
        _ state: ImageTable.State, on connection: GateConnection, _ change: ImageStatus.Change,
        pulled: [BlobParts] = []
    ) async throws(AgentError) {
        let (info, keys) = (state.info, state.keys)
        try Self.require(keys, in: info)
        var attachments: [BlobAttachment] = []
        for (blob, key) in zip(info.blobs, keys) {
            let size = (Int(blob.chunkCount) + 7) / 8
            let bits: [UInt8] =
                if blob.fullyCached || blob.residentCount == blob.chunkCount {
                    [UInt8](repeating: 0xFF, count: size)
                } else if blob.residentCount == 0 {
                    [UInt8](repeating: 0, count: size)
                } else {
                    try await dependencies.gate.residency(blob.handle, on: connection)
                }
            attachments.append(
                BlobAttachment(
                    key: key, handle: blob.handle, chunkCount: Int(blob.chunkCount), rawSize: blob.rawSize,
                    residency: bits))
        }
        // There is no `await` from here on.
        guard dependencies.gate.current === connection else { throw GateConnection.unavailable }
        var counted: Set<BlobKey> = []
        let new = pulled.filter { !table.states.has(.name($0.key.blob)) && counted.insert($0.key).inserted }
        space.countAsPulled(new.reduce(0) { $0 + min($1.description.stored.size, 1 << 50) }, for: info)
        table.states[info.manifest] = state
        table.apply(change, to: info.manifest)
        dependencies.fetchQueue.post(.attach(connection: connection.number, attachments))
    }
}
