import Catalogue
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import Eviction
import Fetching
import ImageState
import LinuxSystem
import Logging
import OCISpec
import Prefetching

/// Keeps the agent's picture of the node's images in step with chunkgate, which owns their data and mounts.
///
/// Images and their readers outlive the agent, and the gate's blob handles are valid for one connection only. So each
/// connection clears `ImageTable`, and rebuilds it in three stages:
///
/// 1. **List** (`noteGateUp`). The gate's images enter the table as `listed`, and the catalogue is corrected to match.
///    The node then counts as synchronized, and commands may run.
/// 2. **Restore** (`restoreAll`), in the background. The fetch engine needs two things to serve a read: the blob must be
///    *attached*, which gives it the gate's handle and the resident chunks, and *registered*, which gives it the chunk
///    index and the origin. Every image is attached. Only those whose readers can miss a chunk are registered, and become
///    `served`; the others become `idle`. If that fails for an image with such readers, it becomes `refused`: they get
///    an error instead of waiting, and `retryRefused` tries again.
/// 3. **Share** (`shareAll`). The images are announced to peers. Pulls wait for this stage, for a limited time.
///
/// Blocked readers come first: their images are restored out of turn, and stages 2 and 3 first wait briefly for them.
/// Later, the gate's notices report what containerd mounts and removes, and damaged images are reopened.
///
/// Invariants:
/// - The gate is right where it differs from the table or the catalogue. Its intact data is never downloaded again.
/// - Any `await` can outlast the connection. Work therefore carries its connection, and ends silently if that has been
///   replaced, since the next one starts over. `noteGateDown` is not called before `noteGateUp` has returned.
/// - An image is restored, shared or forgotten only under its lock, and only a `listed` image is restored. So it is
///   restored once per connection, whichever task comes first.
/// - One image's failure does not stop the others, nor the readers of a blob that another image can serve.
/// - From `beginRegistration` to `endRegistration`, the fetch engine fails no reader because a repository has refused a
///   download: an image that is not registered yet may name a repository that works. The engine counts these pairs, so
///   the work of a replaced connection still ends its own.
@ImageActor
package final class GateSync {
    private enum Phase: Equatable {
        case disconnected
        /// Stage 1 is running, or has failed.
        case listing(connection: UInt64)
        /// The table has all of the gate's images. Stages 2 and 3 may still be running.
        case synchronized(connection: UInt64)

        var connection: UInt64? {
            switch self {
            case .disconnected: nil
            case .listing(let connection), .synchronized(let connection): connection
            }
        }
    }

    private static let maxConcurrentRestores: Int = 16
    /// Higher, since sharing mostly waits for the network.
    private static let maxConcurrentShares: Int = 32
    /// The longest pauses for blocked readers. They are short, since a reader may need a peer, which only sharing finds.
    private static let maxPauseBeforeRestoring: Duration = .milliseconds(500)
    nonisolated static let maxPauseBeforeSharing: Duration = .seconds(2)
    private static let syncTimeout: Duration = .seconds(10)

    private let opener: ImageOpener
    private let evictor: Evictor
    private let dependencies: ImageDependencies
    private let table: ImageTable
    private let locks: ImageLocks
    private let recorder: ImageRecorder
    private let resolver: ImageResolver
    /// Downloads the rest of mounted images in the background.
    private let hydrator: Hydrator

    private var phase: Phase = .disconnected
    /// The number of images that are being restored out of turn, for blocked readers.
    private var urgentRestores: Int = 0
    /// When the gate was last known to be connected, or when the agent started.
    private var gateLastSeen: ContinuousClock.Instant = .now

    var isSynced: Bool { if case .synchronized = phase { true } else { false } }

    nonisolated init(_ opener: ImageOpener, _ evictor: Evictor) {
        self.opener = opener
        self.evictor = evictor
        dependencies = opener.dependencies
        table = opener.table
        locks = opener.locks
        recorder = opener.recorder
        resolver = opener.resolver
        hydrator = opener.hydrator
        // Peers that ask for this node's content wait briefly for stage 3, instead of finding nothing.
        if !opener.dependencies.gate.isAbsent { opener.dependencies.cluster?.beginRestoring() }
    }

    // MARK: - Stage 1: list

    /// Lists the gate's images, and starts the other stages. After an error it reconnects, and so runs again.
    package func noteGateUp(_ connection: UInt64) async {
        phase = .listing(connection: connection)
        gateLastSeen = .now
        clearTable()
        // Otherwise another connection has replaced this one, and its notice is on the way.
        guard let gate = dependencies.gate.current, gate.number == connection else { return }
        do {
            let images = try await dependencies.gate.list()
            // Marker files flag the private images that are stored only for other nodes, and hidden from this one's pods.
            try await evictor.kept.readMarkers()
            guard phase.connection == connection else { return }
            addToTable(images)
            Task { await self.opener.space.sendPolicy() }
            dependencies.fetchQueue.post(.beginRegistration)
            // Pulls that containerd made while the agent was down may add repositories too.
            opener.pulls.awaitReports(if: images.contains(where: Self.canMissChunks))
            // Separate tasks, since each may have to download metadata.
            for handle in await dependencies.fetchQueue.awaitedHandles() {
                Task { await self.restoreImage(withHandle: handle) }
            }
            let removed = await reconcileCatalogue(with: images)
            Task { await self.evictor.kept.sendToGate() }
            phase = .synchronized(connection: connection)
            dependencies.logger.info(
                "synchronized with chunkgate",
                metadata: ["images": "\(images.count)", "mounted": "\(images.count { $0.mounted })"])
            Task { await self.restoreAndShare(images, removed: removed, on: gate) }
        } catch {
            dependencies.logger.error("cannot synchronize with chunkgate", metadata: ["error": "\(error)"])
            if dependencies.gate.current?.number == connection { dependencies.gate.reconnect() }
        }
    }

    package func noteGateDown() {
        phase = .disconnected
        gateLastSeen = .now
        opener.replayer.stopAll()
        clearTable()
    }

    private func clearTable() {
        for digest in table.states.keys { hydrator.stop(digest) }
        table.states.disconnect()
        table.isComplete = false
    }

    private func addToTable(_ images: [GateProtocol.ImageInfo]) {
        // A mount that was under way may have opened its image on this connection already. That entry stays.
        for info in images where table.states[info.manifest] == nil {
            table.states[info.manifest] = ImageTable.State(info: info)
        }
        table.isComplete = true
    }

    /// Records the gate's images that the catalogue lacks. Returns the catalogue's images that the gate lacks.
    private func reconcileCatalogue(with images: [GateProtocol.ImageInfo]) async -> [Digest] {
        guard let hasBlobs: [Digest: Bool] = await recorder.attempt({ try await $0.manifests() }) else { return [] }
        for info in images {
            // A catalogue that was rebuilt after damage has images without their blobs.
            if let isWhole = hasBlobs[info.manifest], isWhole || info.blobs.isEmpty { continue }
            let remains: CatalogueImage? = await recorder.attempt { try await $0.image(info.manifest) } ?? nil
            await recorder.relearn(info, remains, resolver.loader)
        }
        return hasBlobs.keys.filter { table.states[$0] == nil }
    }

    // MARK: - Stages 2 and 3: restore and share

    /// - Parameter removed: the images that were removed while the agent or the gate was down.
    private func restoreAndShare(_ listed: [GateProtocol.ImageInfo], removed: [Digest], on gate: GateConnection) async {
        let images = Self.mostUrgentFirst(listed).map { GateClient.Opened(info: $0, connection: gate) }
        await restoreAll(images)
        // Only now is it known which of their blobs other images have.
        await forget(removed, connection: gate.number)
        // Loads each image's list of files in the content store, so that a removal spares the files of other images.
        Task { await table.readListings(dependencies) }
        await shareAll(images)
    }

    private func restoreAll(_ images: [GateClient.Opened]) async {
        let start = ContinuousClock.now
        // Restoring a few images is too quick to delay a reader.
        if images.count > Self.maxConcurrentRestores { await pauseForReaders(atMost: Self.maxPauseBeforeRestoring) }
        await forEachLocked(images, width: Self.maxConcurrentRestores) { await self.restore($0) }
        // Registers the other repositories from which containerd has pulled the same layers.
        await opener.pulls.refresh()
        dependencies.fetchQueue.post(.endRegistration)
        dependencies.logger.info(
            "images can be read", metadata: ["images": "\(images.count)", "after": "\(ContinuousClock.now - start)"])
    }

    /// Restores an image out of turn, because readers are blocked on a blob that is not attached. Any one mounted image
    /// with that blob is enough.
    package func restoreImage(withHandle handle: UInt32) async {
        func isCandidate(_ digest: Digest) -> Bool { table.status(of: digest).isListed && table.isMounted(digest) }
        guard let gate = dependencies.gate.current, gate.number == phase.connection,
            let digest = table.states.images(withHandle: handle).first(where: isCandidate),
            let info = table.states[digest]?.info
        else { return }
        urgentRestores += 1
        defer { urgentRestores -= 1 }
        let record: CatalogueImage? = await tolerating("cannot read the catalogue") {
            try await dependencies.catalogue.image(digest)
        }
        // Without a recorded repository, the image waits for its turn, which comes after `reconcileCatalogue`.
        guard let record, !record.origins.isEmpty else { return }
        await locks.exclusively(digest) { await restore(GateClient.Opened(info: info, connection: gate), record) }
    }

    /// Attaches an image's blobs, and registers them if readers can miss a chunk. The caller holds the image's lock.
    /// - Parameter record: the image's record, if the caller has read it.
    private func restore(_ image: GateClient.Opened, _ record: CatalogueImage? = nil) async {
        let info = image.info
        guard phase.connection == image.connection.number, table.status(of: info.manifest).isListed else { return }
        let canMissChunks = Self.canMissChunks(info)
        do {
            let manifest = try await resolver.storedManifest(info.manifest, record)
            let blobs = canMissChunks ? try await opener.kinds.of(manifest).blobs(isNew: false) : []
            opener.registerBlobs(blobs, isMounted: true)
            try await opener.adopt(image, as: manifest, isServed: canMissChunks)
            // Again, since removing another image with the same blobs may have unregistered them meanwhile.
            opener.registerBlobs(blobs, isMounted: true)
            opener.noteOrigin(of: manifest)
            hydrator.start(info.manifest)
        } catch {
            guard dependencies.gate.current === image.connection, await !isOutdated(info) else { return }
            dependencies.logger.error(
                "an image of chunkgate cannot be served",
                metadata: ["manifest": "\(info.manifest)", "mounted": "\(info.mounted)", "error": "\(error)"])
            if canMissChunks { await refuseReaders(of: image) }
        }
    }

    /// Removes the agent's records and files of images, unless they were pulled again meanwhile.
    private func forget(_ removed: [Digest], connection: UInt64) async {
        for image in removed {
            await locks.exclusively(image) {
                guard table.states[image] == nil, phase == .synchronized(connection: connection) else { return }
                await evictor.forget(image)
            }
        }
    }

    private func shareAll(_ images: [GateClient.Opened]) async {
        guard let cluster = dependencies.cluster else { return }
        await pauseForReaders(atMost: Self.maxPauseBeforeSharing)
        await forEachLocked(images, width: Self.maxConcurrentShares) { await self.share($0) }
        // A barrier: the fetch engine answers in order, so it has then processed all shared blobs.
        _ = await dependencies.fetchQueue.hasWaitingReaders()
        await cluster.endRestoring()
        dependencies.logger.info("stored images are shared", metadata: ["images": "\(images.count)"])
    }

    /// Announces an image to peers. A failure is only logged, since peers have other nodes to ask.
    private func share(_ image: GateClient.Opened) async {
        let digest = image.info.manifest
        guard dependencies.gate.current === image.connection, table.states[digest] != nil else { return }
        do {
            try await opener.share(try await resolver.storedManifest(digest))
        } catch {
            if await isOutdated(image.info) { return }
            dependencies.logger.warning(
                "an image is not shared with peers", metadata: ["manifest": "\(digest)", "error": "\(error)"])
        }
    }

    /// Waits until no reader is blocked. Sharing one image takes about as much CPU time as fetching one chunk, so a stage
    /// with many images would delay them.
    private func pauseForReaders(atMost limit: Duration) async {
        let end = ContinuousClock.now + limit
        while ContinuousClock.now < end {
            // Also checked before the snapshot, which may not show the readers of a restore that ends meanwhile.
            let restoresBefore = urgentRestores
            let snapshot = await dependencies.fetchQueue.snapshot()
            // Each snapshot has the reads since the last one, and eviction must learn of them.
            await recorder.noteUses(of: table.images(using: snapshot.used))
            guard restoresBefore > 0 || urgentRestores > 0 || snapshot.pendingDemand > 0 else { return }
            // This task is never cancelled.
            try? await Task.sleep(for: .milliseconds(50))
        }
    }

    /// Runs `body` for `width` images at once, each under its lock.
    private func forEachLocked(
        _ images: [GateClient.Opened], width: Int, _ body: @escaping @ImageActor (GateClient.Opened) async -> Void
    ) async {
        await images.concurrentMap(width: width) { image in
            await self.locks.exclusively(image.info.manifest) { await body(image) }
        }
    }

    private static func mostUrgentFirst(_ images: [GateProtocol.ImageInfo]) -> [GateProtocol.ImageInfo] {
        func rank(_ info: GateProtocol.ImageInfo) -> Int {
            if canMissChunks(info) { return 0 }
            return info.mounted ? 1 : 2
        }
        return images.sorted { (rank($0), $0.manifest) < (rank($1), $1.manifest) }
    }

    /// Whether the image is mounted and incomplete, so that its readers may need this agent.
    private static func canMissChunks(_ info: GateProtocol.ImageInfo) -> Bool {
        info.mounted && !info.blobs.allSatisfy(\.fullyCached)
    }

    // MARK: - Failures

    /// Whether the image is gone or has other layers than in `info`. That explains a failure, and the gate's notice of
    /// the change is on its way. False if the gate cannot be asked.
    private func isOutdated(_ info: GateProtocol.ImageInfo) async -> Bool {
        do throws(AgentError) {
            let current = try await dependencies.gate.find(info.manifest)
            return current?.info.blobs.map(\.digest) != info.blobs.map(\.digest)
        } catch {
            return false
        }
    }

    /// Makes reads of an image's missing chunks fail at once, except in blobs that another image serves.
    private func refuseReaders(of image: GateClient.Opened) async {
        if table.status(of: image.info.manifest).isListed { table.apply(.refused, to: image.info.manifest) }
        var info = image.info
        info.blobs.removeAll { table.states.images(withHandle: $0.handle).contains(where: mayServeReaders) }
        // The fetch engine refuses blobs by key. The digests of their indexes are unknown, so the manifest's stands in.
        let keys = info.blobs.map { BlobKey(blob: $0.digest, index: info.manifest) }
        var state = ImageTable.State(info: info, keys: keys)
        state.names = image.info.blobs.map(\.digest)
        await toleratingAbsence("cannot refuse the readers of an unserved image") { [state] () async throws -> Void in
            try await opener.attach(state, on: image.connection, .refused)
            dependencies.fetchQueue.post(.refuse(keys))
        }
    }

    private func mayServeReaders(_ image: Digest) -> Bool {
        switch table.status(of: image) {
        case .idle, .served: true
        // If restoring it fails too, it refuses the blob itself.
        case .listed: table.states[image].map { Self.canMissChunks($0.info) } ?? false
        case .absent, .expected, .refused: false
        }
    }

    /// Reopens the mounted images that are `refused`. It is called every few seconds.
    func retryRefused() async {
        for digest in table.states.refused.sorted() where table.isMounted(digest) {
            guard !locks.isBusy(digest) else { continue }
            await toleratingAbsence("cannot reopen an unserved image") {
                try await opener.reopen(resolver.storedManifest(digest))
            }
        }
    }

    // MARK: - Damaged data

    /// Registers a blob whose readers are blocked. It was complete when it was restored, and so was only attached, but
    /// the disk has lost data since. Its readers are refused if every attempt fails.
    package func reopenImages(with key: BlobKey) async {
        dependencies.fetchQueue.post(.beginRegistration)
        defer { dependencies.fetchQueue.post(.endRegistration) }
        // One image of each repository is enough.
        var reopenedRepositories: Set<String?> = []
        var failures = 0
        for digest in table.states.images(with: key).sorted() {
            guard let state = table.states[digest], !table.status(of: digest).isServed,
                !reopenedRepositories.contains(state.repository?.name)
            else { continue }
            do {
                try await opener.reopen(try await resolver.storedManifest(digest))
                reopenedRepositories.insert(state.repository?.name)
            } catch {
                if await isOutdated(state.info) { continue }
                dependencies.logger.error(
                    "a damaged image cannot be fetched again",
                    metadata: ["manifest": "\(digest)", "error": "\(error)"])
                if table.states[digest] != nil { table.apply(.refused, to: digest) }
                failures += 1
            }
        }
        if failures > 0, reopenedRepositories.isEmpty { dependencies.fetchQueue.post(.refuse([key])) }
    }

    /// Fetches chunks again that the scrubber has found damaged. Returns those that are repaired.
    func refetch(_ chunks: [Int], blob number: Int, of digest: Digest) async throws -> Set<Int> {
        let (manifest, _) = try await opener.reopen(try await resolver.storedManifest(digest))
        guard number < manifest.keys.count else { return [] }
        return await dependencies.fetchQueue.repair(manifest.keys[number], chunks)
    }

    // MARK: - Changes by containerd

    /// Handles the gate's notice that containerd has mounted an image, changed its layers, or removed it. containerd
    /// removes one layer after the other, so the notice may be outdated, and the gate is asked for the current state.
    package func noteContainerImage(_ notice: GateProtocol.ImageInfo, _ connection: UInt64) async {
        let digest = notice.manifest
        // The notice may be newer than the list of stage 1, and so must be applied after it.
        guard (try? await waitUntilSynced()) != nil, phase.connection == connection else { return }
        var info = notice
        do {
            let exists: Bool = try await locks.exclusively(digest) {
                guard let current = try await findOrForget(digest) else { return false }
                info = current.info
                if info.mounted { try await serveMounted(current) }
                return true
            }
            guard exists else { return }
            if info.mounted {
                hydrator.hasten(digest)
            } else {
                evictor.noteUnmounted(digest)
                try await evictor.noteRemovedByContainerd(digest)
            }
        } catch {
            guard let gate = dependencies.gate.current, gate.number == connection else { return }
            if await isOutdated(info) { return }
            dependencies.logger.error(
                "an image used by containers cannot be served",
                metadata: ["manifest": "\(digest)", "mounted": "\(info.mounted)", "error": "\(error)"])
            if info.mounted { await refuseReaders(of: GateClient.Opened(info: info, connection: gate)) }
        }
    }

    /// What the gate has of an image now. If that is nothing, the agent forgets it too. The caller holds its lock.
    private func findOrForget(_ digest: Digest) async throws -> GateClient.Opened? {
        if let found = try await dependencies.gate.find(digest) { return found }
        if table.states[digest] != nil { await evictor.noteReleased(digest) }
        return nil
    }

    /// Attaches and registers an image that containerd has mounted. The caller holds its lock.
    private func serveMounted(_ opened: GateClient.Opened) async throws {
        let info = opened.info
        let digest = info.manifest
        let before = table.status(of: digest)
        let hasSameBlobs = table.states[digest]?.names == info.blobs.map(\.digest)
        // An image is partial while containerd's pull has added only its lower layers.
        if info.isPartial, before.isOnlyLayers, before.isServed, hasSameBlobs {
            // There is nothing new to serve: containerd has finished the pull, or has added a layer without file data.
            table.states[digest]?.info = info
            hydrator.start(digest)
            return
        }
        table.states[digest]?.info.mounted = true
        // A retained image was stored for other nodes, so no pull has replayed its access trace here.
        try await opener.serve(opened, replaysTrace: before.role == .retained)
        table.apply(.takenByContainerd, to: digest)
    }

    // MARK: - Waiting for the stages

    /// Waits up to `syncTimeout` for stage 1, which covers a restart of the gate. Fails at once if the gate has been down
    /// for longer than that, or has rejected this agent.
    package func waitUntilSynced() async throws {
        guard !dependencies.gate.isAbsent else {
            throw ControlError(
                .unsupported, "this command is not available on a mirror-only node (mirror.only)",
                hint: "containerd stores and removes this node's images; chunkctl images lists those whose layers "
                    + "the mirror has, and chunkctl stat shows the recent pulls")
        }
        let end = ContinuousClock.now + Self.syncTimeout
        while !isSynced || dependencies.gate.current == nil {
            // In either case the connection has just changed, and the notice of that is not fully handled yet.
            if dependencies.gate.current != nil || isSynced { gateLastSeen = .now }
            guard !dependencies.gate.isRefused, ContinuousClock.now < min(end, gateLastSeen + Self.syncTimeout) else {
                if dependencies.gate.current == nil { throw GateConnection.unavailable }
                throw AgentError(.gateTimeout, "not yet synchronized with chunkgate: try again")
            }
            try await Task.sleep(for: .milliseconds(10))
        }
    }

    /// Also waits briefly for stage 3. The caller must hold no image's lock, since the stages take them all.
    package func waitUntilReadyToPull() async throws {
        try await waitUntilSynced()
        await dependencies.cluster?.waitUntilRestored()
    }

    // MARK: - Repositories in use

    /// The repositories, as `HOST[:PORT]/REPOSITORY`, from which an image on this node may still have to be read. Nil
    /// while that is unknown: chunkgate or the catalogue is unavailable, or layers are being pulled.
    /// - Parameter onlyInUse: leaves out images that are neither mounted nor being prefetched.
    package func incompleteRepositories(onlyInUse: Bool = false) async -> Set<String>? {
        guard isSynced, locks.neededLayers.isEmpty,
            let images = await toleratingAbsence(
                "cannot list chunkgate's images", { try await dependencies.gate.list() })
        else { return nil }
        var repositories: Set<String> = []
        for image in images where !image.blobs.allSatisfy(\.fullyCached) {
            guard !onlyInUse || image.mounted || locks.held[image.manifest] != nil else { continue }
            if let known = table.states[image.manifest]?.repository { repositories.insert(known.name) }
            do throws(CatalogueError) {
                repositories.formUnion(
                    try await dependencies.catalogue.image(image.manifest)?.origins.map(\.repository) ?? [])
            } catch {
                return nil
            }
        }
        let names = Set(images.flatMap(\.blobs).filter { !$0.fullyCached }.map(\.digest))
        let pulled: Set<String> = await opener.pulls.repositories(of: names)
        return isSynced ? repositories.union(pulled) : nil
    }

    /// The repositories of all images on this node. Nil while that is unknown, as for `incompleteRepositories`.
    package func allRepositories() async -> Set<String>? {
        guard isSynced, locks.neededLayers.isEmpty,
            let recorded = await tolerating(
                "cannot read the catalogue", { try await dependencies.catalogue.repositories() })
        else {
            return nil
        }
        return recorded.union(table.states.values.compactMap { $0.repository?.name })
    }
}
