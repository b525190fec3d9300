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

/// Takes over the gate's images after a connection, follows chunksnap's mounts, and reopens images that cannot be served.
@ImageActor
package final class GateSync {
    /// How many images are taken over at once after a connection, and how many join their peers at once. Joining means
    /// waiting for the network.
    private static let takeWidth = 16
    private static let joinWidth = 32
    /// Limit of the delay before peers are joined while readers wait.
    nonisolated static let readersFirst = Duration.seconds(2)
    /// The same before the images that no reader waits for are taken over.
    private static let awaitedFirst: Duration = .milliseconds(500)
    private static let syncTimeout = Duration.seconds(10)

    private let dependencies: ImageDependencies
    private let table: ImageTable
    private let locks: ImageLocks
    private let recorder: ImageRecorder
    private let resolver: ImageResolver
    private let hydrator: Hydrator
    private let replayer: TraceReplayer
    private let opener: ImageOpener
    private let evictor: Evictor
    /// The connection that `table` belongs to; 0 without one.
    private var connection: UInt64 = 0
    private(set) var isSynced: Bool = false
    /// The number of images that are being taken over for waiting readers.
    private var takingAwaited: Int = 0
    /// The time when the gate was last connected, or when this value was made.
    private var gateSeen: ContinuousClock.Instant = .now

    nonisolated init(_ opener: ImageOpener, _ evictor: Evictor) {
        (self.opener, self.evictor, dependencies, table, locks) = (
            opener, evictor, opener.dependencies, opener.table, opener.locks
        )
        (recorder, resolver, hydrator, replayer) = (opener.recorder, opener.resolver, opener.hydrator, opener.replayer)
        if !opener.dependencies.gate.isAbsent { opener.dependencies.cluster?.beginRestoring() }
    }

    /// Takes over the gate's images. Durable data is not fetched again. One bad image does not stop the others: an
    /// image whose parts must be fetched again delays only its own readers.
    package func noteGateUp(_ connection: UInt64) async {
        self.connection = connection
        gateSeen = .now
        isSynced = false
        dropStates()
        // Another connection has replaced this one. Its notice is on the way.
        guard let gate = dependencies.gate.current, gate.number == connection else { return }
        do {
            let images = try await dependencies.gate.list()
            try await evictor.kept.readMarkers()
            guard self.connection == connection else { return }
            // A mount that was under way has maybe opened its image on this connection, before or after the gate made
            // its list.
            for info in images where table.states[info.manifest] == nil {
                table.states[info.manifest] = ImageTable.State(info: info)
            }
            table.isComplete = true
            // Until all images are taken over, the one that serves a reader may not be the one whose repository works.
            dependencies.fetchQueue.post(.beginRegistration)
            opener.pulls.awaitReports(if: images.contains(where: Self.isNeeded))
            // These may have to fetch, so nothing waits for them without a limit.
            for handle in await dependencies.fetchQueue.awaitedHandles() {
                Task { await self.restoreImage(withHandle: handle) }
            }
            let gone: [Digest] = await reconcile(images)
            Task { await self.evictor.kept.sendToGate() }
            isSynced = true
            dependencies.logger.info(
                "synchronized with chunkgate",
                metadata: ["images": "\(images.count)", "mounted": "\(images.count { $0.mounted })"])
            Task {
                await self.takeAll(images.map { GateClient.Opened(info: $0, connection: gate) }, gone: gone, connection)
            }
        } catch {
            dependencies.logger.error("cannot synchronize with chunkgate", metadata: ["error": "\(error)"])
            if dependencies.gate.current?.number == connection { dependencies.gate.reconnect() }
        }
    }

    /// Makes the catalogue agree with the gate: where they differ, the gate's residency map is right. Returns the
    /// images that the gate no longer has.
    private func reconcile(_ images: [GateProtocol.ImageInfo]) async -> [Digest] {
        guard let known: [Digest: Bool] = await recorder.attempt({ try await $0.manifests() }) else { return [] }
        // A catalogue that was rebuilt has no blobs.
        for info in images where known[info.manifest].map({ !$0 && !info.blobs.isEmpty }) ?? true {
            let kept: CatalogueImage? = await recorder.attempt { try await $0.image(info.manifest) } ?? nil
            await recorder.relearn(info, kept, resolver.loader)
        }
        return known.keys.filter { table.states[$0] == nil }
    }

    /// Forgets images that were removed while this process or the gate was away.
    private func forget(_ gone: [Digest], _ connection: UInt64) async {
        for image in gone {
            await locks.exclusively(image) {
                if table.states[image] == nil, isSynced, self.connection == connection { await evictor.forget(image) }
            }
        }
    }

    /// Takes over an image with a blob that readers wait for, ahead of its turn. One image is enough to fetch the blob.
    package func restoreImage(withHandle handle: UInt32) async {
        func isOpen(_ digest: Digest) -> Bool { table.status(of: digest).isListed && table.isMounted(digest) }
        guard let gate = dependencies.gate.current, gate.number == connection,
            let digest: Digest = table.states.images(withHandle: handle).first(where: isOpen),
            let info: GateProtocol.ImageInfo = table.states[digest]?.info
        else { return }
        takingAwaited += 1
        defer { takingAwaited -= 1 }
        // Without a record, the image has its turn after `reconcile`.
        guard
            let record: CatalogueImage = await tolerating(
                "cannot read the catalogue", { try await dependencies.catalogue.image(digest) }),
            !record.origins.isEmpty
        else {
            return
        }
        await locks.exclusively(digest) { await take(GateClient.Opened(info: info, connection: gate), record) }
    }

    /// Takes over images that are mounted and incomplete first, since readers may come to them. Joins peers once all
    /// images can be read.
    private func takeAll(_ images: [GateClient.Opened], gone: [Digest], _ connection: UInt64) async {
        let start = ContinuousClock.now
        // The work for a few images is done before a reader could notice it.
        if images.count > Self.takeWidth { await letReadersGoFirst(for: Self.awaitedFirst) }
        func rank(_ info: GateProtocol.ImageInfo) -> Int { Self.isNeeded(info) ? 0 : info.mounted ? 1 : 2 }
        let sorted = images.sorted { (rank($0.info), $0.info.manifest) < (rank($1.info), $1.info.manifest) }
        await forEach(sorted, width: Self.takeWidth) { await self.take($0) }
        await opener.pulls.refresh()
        dependencies.fetchQueue.post(.endRegistration)
        dependencies.logger.info(
            "images can be read", metadata: ["images": "\(images.count)", "after": "\(ContinuousClock.now - start)"])
        // Only now is it known which of their blobs other images have.
        await forget(gone, connection)
        Task { await table.readListings(dependencies) }
        guard let cluster = dependencies.cluster else { return }
        await letReadersGoFirst(for: Self.readersFirst)
        await forEach(sorted, width: Self.joinWidth) { await self.shareNow($0) }
        // The fetch engine answers in order, so it has then attached all shared blobs.
        _ = await dependencies.fetchQueue.hasWaitingReaders()
        await cluster.endRestoring()
        dependencies.logger.info("stored images are shared", metadata: ["images": "\(images.count)"])
    }

    /// Joining the peers of an image takes about as much processor time as fetching a chunk, so readers that have
    /// waited for this process come first. The delay is short, since peers may have chunks that a registry does not
    /// give.
    private func letReadersGoFirst(for limit: Duration) async {
        let end = ContinuousClock.now + limit
        while ContinuousClock.now < end {
            let isTaking: Bool = takingAwaited > 0
            let snapshot = await dependencies.fetchQueue.snapshot()
            await recorder.noteUses(of: table.images(using: snapshot.used))
            guard isTaking || takingAwaited > 0 || snapshot.pendingDemand > 0 else { return }
            // This task is never cancelled.
            try? await Task.sleep(for: .milliseconds(50))
        }
    }

    /// Runs `body` for each image, for `width` images at once. No other operation on an image runs meanwhile.
    private func forEach(
        _ images: [GateClient.Opened], width: Int,
        _ body: @escaping @ImageActor (GateClient.Opened) async -> Void
    ) async {
        await images.concurrentMap(width: width) { image in
            await self.locks.exclusively(image.info.manifest) { await body(image) }
        }
    }

    /// Whether readers of the image may miss a chunk.
    private static func isNeeded(_ info: GateProtocol.ImageInfo) -> Bool {
        info.mounted && !info.blobs.allSatisfy(\.fullyCached)
    }

    /// Waits briefly until this node is in step with the gate, since data that the gate has must not be fetched again.
    /// A gate that is being replaced is waited for. One that has been away for longer is an error at once.
    package func waitUntilSynced() async throws {
        guard !dependencies.gate.isAbsent else {
            throw ControlError(
                .unsupported, "this command is not available on a mirror-only node (mirror.only)",
                hint: "containerd stores and removes this node's images; chunkctl images lists those whose layers "
                    + "the mirror has, and chunkctl stat shows the recent pulls")
        }
        let end = ContinuousClock.now + Self.syncTimeout
        while !isSynced || dependencies.gate.current == nil {
            if dependencies.gate.current != nil || isSynced { gateSeen = .now }
            guard !dependencies.gate.isRefused, ContinuousClock.now < min(end, gateSeen + Self.syncTimeout) else {
                throw dependencies.gate.current == nil
                    ? GateConnection.unavailable
                    : AgentError(.gateTimeout, "not yet synchronized with chunkgate: try again")
            }
            try await Task.sleep(for: .milliseconds(10))
        }
    }

    /// The same for a pull, which also needs the stored images to be shared. The caller must hold no image's lock.
    package func waitUntilReadyToPull() async throws {
        try await waitUntilSynced()
        await dependencies.cluster?.waitUntilRestored()
    }

    package func noteGateDown() {
        connection = 0
        isSynced = false
        gateSeen = .now
        replayer.stopAll()
        dropStates()
    }

    private func dropStates() {
        for digest in table.states.keys { hydrator.stop(digest) }
        table.states.disconnect()
        table.isComplete = false
    }

    /// Takes over one image of the gate. If it is mounted and incomplete, this finds out how to fetch its chunks.
    /// Otherwise the image is only a place to copy chunks from. `record` is its record, if the caller has it.
    private func take(_ image: GateClient.Opened, _ record: CatalogueImage? = nil) async {
        let info = image.info
        guard connection == image.connection.number, table.status(of: info.manifest).isListed else { return }
        let isNeeded = Self.isNeeded(info)
        do {
            let manifest = try await resolver.storedManifest(info.manifest, record)
            let blobs: [BlobParts] = isNeeded ? try await opener.kinds.of(manifest).blobs(isNew: false) : []
            opener.registerBlobs(blobs, isMounted: true)
            try await opener.adopt(image, as: manifest, isServed: isNeeded)
            // An image with the same blobs may have been removed meanwhile.
            opener.registerBlobs(blobs, isMounted: true)
            opener.noteOrigin(of: manifest)
            hydrator.start(info.manifest)
        } catch {
            // If the gate was replaced, the next connection brings the image again.
            guard dependencies.gate.current === image.connection, await !hasChanged(info) else { return }
            dependencies.logger.error(
                "an image of chunkgate cannot be served",
                metadata: ["manifest": "\(info.manifest)", "mounted": "\(info.mounted)", "error": "\(error)"])
            if isNeeded { await refuse(image) }
        }
    }

    /// Whether containerd has removed layers of an image since the gate described it. The notice is then on its way.
    private func hasChanged(_ info: GateProtocol.ImageInfo) async -> Bool {
        do throws(AgentError) {
            return try await dependencies.gate.find(info.manifest)?.info.blobs.map(\.digest) != info.blobs.map(\.digest)
        } catch { return false }
    }

    /// Joins the peers of an image that was taken over. If that fails, peers have other nodes to ask, and this node can
    /// still copy chunks from the image.
    private func shareNow(_ image: GateClient.Opened) async {
        let digest = image.info.manifest
        guard dependencies.gate.current === image.connection, table.states[digest] != nil else { return }
        do { try await opener.share(try await resolver.storedManifest(digest)) } catch {
            if await hasChanged(image.info) { return }
            dependencies.logger.warning(
                "an image is not shared with peers", metadata: ["manifest": "\(digest)", "error": "\(error)"])
        }
    }

    /// Refuses an image's readers at once, so that they do not wait in vain. `retryRefused` tries the image again.
    private func refuse(_ image: GateClient.Opened) async {
        // The index digests are not known. The manifest's digest stands in for them, so that the handles get keys that
        // can be refused.
        // Blobs that another image has are served through that one. If it is still being taken over and fails, it
        // refuses them.
        if table.status(of: image.info.manifest).isListed { table.apply(.refused, to: image.info.manifest) }
        func serves(_ other: Digest) -> Bool {
            switch table.status(of: other) {
            case .idle, .served: true
            case .listed: table.states[other].map { Self.isNeeded($0.info) } ?? false
            case .absent, .expected, .refused: false
            }
        }
        var info = image.info
        info.blobs.removeAll { table.states.images(withHandle: $0.handle).contains(where: serves) }
        let keys = info.blobs.map { BlobKey(blob: $0.digest, index: info.manifest) }
        var rest = ImageTable.State(info: info, keys: keys)
        rest.names = image.info.blobs.map(\.digest)
        await toleratingAbsence("cannot take over an unserved image") { [rest] () async throws -> Void in
            try await opener.attach(rest, on: image.connection, .refused)
            dependencies.fetchQueue.post(.refuse(keys))
        }
    }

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

    // MARK: - Reopening

    func retryRefused() async {
        for digest in table.states.refused.sorted() where table.isMounted(digest) {
            guard !locks.isBusy(digest) else { continue }
            await toleratingAbsence("cannot reopen an unserved image") {
                try await opener.reopen(resolver.storedManifest(digest))
            }
        }
    }

    /// Finds out how to fetch a blob again after a reader missed a chunk of it. The blob was complete when this node
    /// got in step with the gate, so this was not looked up then. The disk has lost data since.
    package func reopenImages(with key: BlobKey) async {
        dependencies.fetchQueue.post(.beginRegistration)
        defer { dependencies.fetchQueue.post(.endRegistration) }
        // One image of each repository is enough.
        var described: Set<String?> = []
        var hasFailed: Bool = false
        for digest in table.states.images(with: key).sorted() {
            guard let state = table.states[digest], !table.status(of: digest).isServed,
                !described.contains(state.repository?.name)
            else { continue }
            do {
                try await opener.reopen(try await resolver.storedManifest(digest))
                described.insert(state.repository?.name)
            } catch {
                if await hasChanged(state.info) { continue }
                dependencies.logger.error(
                    "a damaged image cannot be fetched again",
                    metadata: ["manifest": "\(digest)", "error": "\(error)"])
                if table.states[digest] != nil { table.apply(.refused, to: digest) }
                hasFailed = true
            }
        }
        if hasFailed, described.isEmpty { dependencies.fetchQueue.post(.refuse([key])) }
    }

    /// Fetches damaged chunks again. Returns those that are repaired.
    func refetch(_ chunks: [Int], blob number: Int, of digest: Digest) async throws -> Set<Int> {
        let (manifest, _) = try await opener.reopen(try await resolver.storedManifest(digest))
        guard number < manifest.keys.count else { return [] }
        return await dependencies.fetchQueue.repair(manifest.keys[number], chunks)
    }

    /// Handles an image that has changed for containerd: it was mounted, has other layers, is no longer needed, or is gone.
    /// containerd removes one layer after the other, so the gate is asked what holds now.
    package func noteContainerImage(_ notice: GateProtocol.ImageInfo, _ connection: UInt64) async {
        let digest: Digest = notice.manifest
        // A notice may be newer than the list that is being taken over.
        guard (try? await waitUntilSynced()) != nil, self.connection == connection else { return }
        var info: GateProtocol.ImageInfo = notice
        do {
            let isHere: Bool = try await locks.exclusively(digest) {
                guard let found: GateClient.Opened = try await findOrForget(digest) else { return false }
                info = found.info
                if info.mounted { try await serveMounted(found) }
                return true
            }
            guard isHere else { return }
            if info.mounted {
                hydrator.hasten(digest)
            } else {
                evictor.noteUnmounted(digest)
                try await evictor.noteRemovedByContainerd(digest)
            }
        } catch {
            guard let gate = dependencies.gate.current, gate.number == connection, await !hasChanged(info) else {
                return
            }
            dependencies.logger.error(
                "an image used by containers cannot be served",
                metadata: ["manifest": "\(digest)", "mounted": "\(info.mounted)", "error": "\(error)"])
            if info.mounted { await refuse(GateClient.Opened(info: info, connection: gate)) }
        }
    }

    private func serveMounted(_ opened: GateClient.Opened) async throws {
        let (info, image) = (opened.info, opened.info.manifest)
        let before = table.status(of: image)
        if info.isPartial, before.isOnlyLayers, before.isServed, table.states[image]?.names == info.blobs.map(\.digest)
        {
            // containerd has finished the pull, or has taken a layer without file data.
            table.states[image]?.info = info
            return hydrator.start(image)
        }
        table.states[image]?.info.mounted = true
        try await opener.serve(opened, replaysTrace: before.role == .retained)
        table.apply(.takenByContainerd, to: image)
    }

    private func findOrForget(_ digest: Digest) async throws -> GateClient.Opened? {
        if let found: GateClient.Opened = try await dependencies.gate.find(digest) { return found }
        if table.states[digest] != nil { await evictor.noteReleased(digest) }
        return nil
    }
}
