import AgentTelemetry
import Catalogue
import ChunkModel
import Cluster
import Concurrency
import ControlAPI
import Fetching
import LinuxSystem
import Logging
import OCISpec
import RegistryClient

/// Gets in step with the gate after a connection, and looks after the gate's images.
extension ImageService {
    /// How many images are taken over at once after a connection, and how many join their peers at once. Joining means
    /// waiting for the network.
    private static let takeWidth = 16
    private static let joinWidth = 32
    /// Limit of the delay before peers are joined while readers wait.
    static let readersFirst = Duration.seconds(2)

    /// Takes over the gate's images. Durable data is not fetched again. One bad image does not stop the others: an
    /// image whose parts must be fetched again delays only its own readers.
    package func sync(_ connection: UInt64) async {
        self.connection = connection
        gateSeen = .now
        isSynced = false
        dropStates()
        // Another connection has replaced this one. Its notice is on the way.
        guard let gate = parts.gate.current, gate.number == connection else { return }
        do {
            let images = try await parts.gate.list()
            guard self.connection == connection else { return }
            // A mount that was under way has maybe opened its image on this connection, before or after the gate made
            // its list.
            for info in images where states[info.manifest] == nil { states[info.manifest] = State(info: info) }
            let records = await reconcile(images)
            await tellLayerSources()
            isSynced = true
            parts.logger.info(
                "synchronized with chunkgate",
                metadata: ["images": "\(images.count)", "mounted": "\(images.count { $0.mounted })"])
            Task { await self.takeAll(images.map { GateClient.Opened(info: $0, connection: gate) }, records) }
        } catch {
            parts.logger.error("cannot synchronize with chunkgate", metadata: ["error": "\(error)"])
            if parts.gate.current?.number == connection { parts.gate.reconnect() }
        }
    }

    /// Takes over images that are mounted and incomplete first, since their readers may be waiting. Joins peers once
    /// all images can be read.
    private func takeAll(_ images: [GateClient.Opened], _ records: [Digest: CatalogueImage]) async {
        func rank(_ info: GateProtocol.ImageInfo) -> Int { Self.isNeeded(info) ? 0 : info.mounted ? 1 : 2 }
        let sorted = images.sorted { (rank($0.info), $0.info.manifest) < (rank($1.info), $1.info.manifest) }
        let start = ContinuousClock.now
        await forEach(sorted, width: Self.takeWidth) { await $0.take($1, records[$1.info.manifest]) }
        parts.logger.info(
            "images can be read", metadata: ["images": "\(images.count)", "after": "\(ContinuousClock.now - start)"])
        guard parts.cluster != nil else { return }
        await letReadersGoFirst()
        await forEach(sorted, width: Self.joinWidth) { await $0.shareNow($1) }
    }

    /// Joining the peers of an image takes about as much processor time as fetching a chunk, so readers that have
    /// waited for this process come first. The delay is short, since peers may have chunks that a registry does not
    /// give.
    private func letReadersGoFirst() async {
        let end = ContinuousClock.now + Self.readersFirst
        while ContinuousClock.now < end {
            let snapshot = await parts.pipeline.snapshot()
            await noteUses(snapshot.used)
            guard snapshot.pendingDemand > 0 else { return }
            // This task is never cancelled.
            try? await Task.sleep(for: .milliseconds(50))
        }
    }

    /// Runs `body` for each image, for `width` images at once. No other operation on an image runs meanwhile.
    private func forEach(
        _ images: [GateClient.Opened], width: Int,
        _ body: @escaping @Sendable (isolated ImageService, GateClient.Opened) async -> Void
    ) async {
        await withTaskGroup(of: Void.self) { group in
            for (number, image) in images.enumerated() {
                if number >= width { await group.next() }
                group.addTask { await self.exclusively(image.info.manifest) { await body(self, image) } }
            }
        }
    }

    /// Whether readers of the image may miss a chunk.
    private static func isNeeded(_ info: GateProtocol.ImageInfo) -> Bool {
        info.mounted && !info.blobs.allSatisfy(\.graduated)
    }

    /// Waits briefly until this node is in step with the gate, since data that the gate has must not be fetched again.
    /// A gate that is being replaced is waited for. One that has been away for longer is an error at once.
    package func waitUntilSynced() async throws {
        let end = ContinuousClock.now + Self.syncPatience
        while !isSynced || parts.gate.current == nil {
            if parts.gate.current != nil || isSynced { gateSeen = .now }
            guard !parts.gate.isRefused, ContinuousClock.now < min(end, gateSeen + Self.syncPatience) else {
                throw parts.gate.current == nil
                    ? GateConnection.away : AgentError(.gateTimeout, "not yet synchronized with chunkgate: try again")
            }
            try await Task.sleep(for: .milliseconds(10))
        }
    }

    private static let syncPatience = Duration.seconds(10)

    package func noteGateDown() {
        connection = 0
        isSynced = false
        gateSeen = .now
        for digest in replays.keys { stopReplay(digest) }
        dropStates()
    }

    private func dropStates() {
        for state in states.values { if let id = state.hydration { parts.pipeline.post(.stopBulk(id)) } }
        states = [:]
    }

    /// Takes over one image of the gate. If it is mounted and incomplete, this finds out how to fetch its chunks.
    /// Otherwise the image is only a place to copy chunks from. `record` is the catalogue's record of it.
    private func take(_ image: GateClient.Opened, _ record: CatalogueImage?) async {
        let info = image.info
        guard connection == image.connection.number, states[info.manifest]?.keys.isEmpty == true else { return }
        let isNeeded = Self.isNeeded(info)
        do {
            let manifest = try await storedManifest(info.manifest, record)
            if isNeeded { describe(try await parts.loader.blobs(of: manifest), isMounted: true) }
            try await adopt(image, manifest.keys, isDescribed: isNeeded)
            states[info.manifest]?.repository = manifest.reference
            hydrate(info.manifest)
        } catch {
            // If the gate was replaced, the next connection brings the image again.
            guard parts.gate.current === image.connection else { return }
            parts.logger.error(
                "an image of chunkgate cannot be served",
                metadata: ["manifest": "\(info.manifest)", "mounted": "\(info.mounted)", "error": "\(error)"])
            if isNeeded { await refuse(image) }
        }
    }

    /// Joins the peers of an image that was taken over. If that fails, peers have other nodes to ask, and this node can
    /// still copy chunks from the image.
    private func shareNow(_ image: GateClient.Opened) async {
        let digest = image.info.manifest
        guard let cluster = parts.cluster, parts.gate.current === image.connection, states[digest] != nil else {
            return
        }
        do {
            let manifest = try await storedManifest(digest)
            await join(manifest, isMounting: isMounted(digest))
            let blobs = try await parts.loader.blobs(of: manifest)
            cluster.share(blobs.map { ($0.key, $0.description.layout) }, of: digest)
            // Peers may ask this node to fetch chunks, even of images that have no reader here.
            describe(blobs, isMounted: isMounted(digest))
            offerBootstrap(of: manifest)
            parts.pipeline.post(.shared(manifest.keys))
        } catch {
            parts.logger.warning(
                "an image is not shared with peers", metadata: ["manifest": "\(digest)", "error": "\(error)"])
        }
    }

    /// Refuses an image's readers at once, so that they do not wait in vain. `retryUnserved` tries the image again.
    private func refuse(_ image: GateClient.Opened) async {
        // The index digests are not known. The manifest's digest stands in for them, so that the handles get keys that
        // can be refused.
        // Blobs that another image has are served through that one. If it is still being taken over and fails, it
        // refuses them.
        if states[image.info.manifest]?.keys.isEmpty == true { states[image.info.manifest]?.isUnserved = true }
        let others = states.values.filter { !$0.isUnserved && (!$0.keys.isEmpty || Self.isNeeded($0.info)) }
        let served = Set(others.flatMap { $0.info.blobs.map(\.handle) })
        var info = image.info
        info.blobs.removeAll { served.contains($0.handle) }
        let keys = info.blobs.map { BlobKey(blob: $0.digest, index: info.manifest) }
        let rest = GateClient.Opened(info: info, connection: image.connection)
        guard (try? await adopt(rest, keys, isDescribed: false)) != nil else { return }
        states[image.info.manifest]?.isUnserved = true
        states[image.info.manifest]?.names = image.info.blobs.map(\.digest)
        parts.pipeline.post(.refuse(keys))
    }

    private func storedManifest(_ digest: Digest, _ known: CatalogueImage? = nil) async throws -> ImageManifest {
        let record = if let known { known } else { try await parts.catalogue.image(digest) }
        let origins = Self.origins(record?.origins ?? [])
        guard !origins.isEmpty else {
            throw AgentError(
                .notFound, "the origin of image \(digest) is not known: mount it by its reference")
        }
        return await named(try await parts.loader.manifest(digest, origins))
    }

    // MARK: - Catalogue and map

    /// Makes the catalogue agree with the gate: where they differ, the gate's residency map is right. Returns the
    /// images that the catalogue had.
    private func reconcile(_ images: [GateProtocol.ImageInfo]) async -> [Digest: CatalogueImage] {
        var records: [Digest: CatalogueImage] = [:]
        do {
            let known = try await parts.catalogue.images()
            for image in known { records[image.manifest] = image }
            for image in known where !images.contains(where: { $0.manifest == image.manifest }) {
                guard states[image.manifest] == nil, !isBusy(image.manifest) else { continue }
                parts.pipeline.post(.detach(alone(image.blobs.map(\.key), but: image.manifest)))
                try await parts.catalogue.remove(image.manifest)
            }
            for info in images where records[info.manifest] == nil { await relearn(info) }
        } catch { noteCatalogueError(error) }
        return records
    }

    /// Restores an image that the catalogue has lost, from its stored files.
    private func relearn(_ info: GateProtocol.ImageInfo) async {
        let content = parts.content
        do {
            guard let note = await parts.disk.run({ content.note(info.manifest) }),
                let (bytes, config) = await parts.disk.run({ content.documents(of: info.manifest) })
            else { return }
            // The first repository is the one that its registry had confirmed, if any was confirmed.
            let origins = [CatalogueOrigin(note.repository, provenAt: WallClock.seconds)] + Self.repositories(of: note)
            // No registry is asked here, since the readers of all images wait meanwhile.
            let stored = try ImageManifest(
                digest: info.manifest, bytes: bytes, origins: Self.origins(origins), config: config)
            let manifest = await parts.loader.located(stored).with(names: info.blobs.map(\.digest))
            guard manifest.keys.count == info.blobs.count else { return }
            let blobs = zip(manifest.keys, info.blobs).map { key, blob in
                CatalogueBlob(key: key, rawSize: blob.rawSize, chunkCount: Int(blob.chunkCount))
            }
            try await parts.catalogue.record(
                CatalogueImage(
                    manifest: info.manifest, origins: origins, references: note.references,
                    lastUsed: WallClock.seconds, bootstrapSize: info.bootstrapSize, blobs: blobs))
            for (key, device) in zip(manifest.keys, manifest.devices) {
                try await parts.catalogue.addPlaces(of: key, device.index.index)
            }
            for (number, key) in manifest.keys.enumerated() where manifest.devices.isEmpty {
                guard
                    let bytes = await parts.disk.run({
                        content.verified(.index, key.index, limit: Limits.maxChunkIndexSize)
                    })
                else { continue }
                try await parts.catalogue.addPlaces(of: blobs[number].key, try ChunkIndex(caibx: bytes))
            }
        } catch {
            parts.logger.warning(
                "an image could not be restored to the catalogue",
                metadata: ["manifest": "\(info.manifest)", "error": "\(error)"])
        }
    }

    /// Repositories among an image's references, other than the first.
    private static func repositories(of note: ContentStore.ImageNote) -> [CatalogueOrigin] {
        let names = Set(note.references.compactMap { (try? Reference($0))?.name }).subtracting([note.repository])
        return names.sorted().map { CatalogueOrigin($0, provenAt: 0) }
    }

    // MARK: - Looking after

    /// Runs every few seconds. Reads counters, notes uses, keeps the quota, and tries images again that could not be
    /// served.
    package func maintain() async {
        guard isSynced else { return }
        let snapshot = await parts.pipeline.snapshot()
        await noteUses(snapshot.used)
        if let counters = try? await parts.gate.counters() {
            parts.metrics.mirror(counters)
            await keepQuota(resident: counters[.residentBytes] ?? 0)
            await keepFree()
            await rationSpace()
        }
        await tellLayerSources()
        await reportStranded()
        await retryUnserved()
    }

    private func noteUses(_ used: [BlobKey]) async {
        guard !used.isEmpty else { return }
        let now = WallClock.seconds
        let uses = states.filter { !$0.value.keys.allSatisfy { !used.contains($0) } }.map {
            (manifest: $0.key, at: now)
        }
        do throws(CatalogueError) { try await parts.catalogue.touch(uses) } catch { noteCatalogueError(error) }
    }

    private func retryUnserved() async {
        for (digest, state) in states.sorted(by: { $0.key < $1.key }) where state.isUnserved && state.info.mounted {
            guard !isBusy(digest), let manifest = try? await storedManifest(digest) else { continue }
            _ = try? await open(manifest, name: nil, mount: true)
        }
    }

    /// Finds out how to fetch a blob again after a reader missed a chunk of it. The blob was complete when this node
    /// got in step with the gate, so this was not looked up then. The disk has lost data since.
    package func findDescription(of key: BlobKey) async {
        for (digest, state) in states where !state.isDescribed && state.keys.contains(key) {
            do {
                _ = try await open(try await storedManifest(digest), name: nil, mount: state.info.mounted)
            } catch {
                parts.logger.error(
                    "a damaged image cannot be fetched again",
                    metadata: ["manifest": "\(digest)", "error": "\(error)"])
                states[digest]?.isUnserved = true
                parts.pipeline.post(.refuse([key]))
            }
        }
    }

    /// Fetches damaged chunks again. Returns those that are repaired.
    func refetch(_ chunks: [Int], blob number: Int, of digest: Digest) async throws -> Set<Int> {
        let manifest = try await storedManifest(digest)
        _ = try await open(manifest, name: nil, mount: false)
        guard number < manifest.keys.count else { return [] }
        return await parts.pipeline.repair(manifest.keys[number], chunks)
    }

    // MARK: - Unmounting

    /// Unmounts an image. Returns false when its mount is still in use: by another mount, by containers, or by
    /// containerd, which is about to start one.
    package func close(_ digest: Digest) async throws -> Bool {
        try await exclusively(digest) { try await closeNow(digest) }
    }

    // This is not part of the closure above, because the optimising swiftc 6.3.1 overflows its stack there.
    private func closeNow(_ digest: Digest) async throws -> Bool {
        do throws(AgentError) { try await unmount(digest) } catch {
            if error.refusal == .busy { return false }
            throw error
        }
        return true
    }

    /// Unmounts an image. If it is in use, the error has the gate's message, which names the users.
    func unmount(_ digest: Digest) async throws(AgentError) {
        try await parts.gate.closeImage(digest)
        noteUnmounted(digest)
    }

    private func noteUnmounted(_ digest: Digest) {
        parts.pipeline.post(.unmounted(digest, states[digest]?.keys ?? []))
        let catalogue = parts.catalogue
        Task {
            do throws(CatalogueError) { try await catalogue.removeUnprovenOrigins(of: digest) } catch {
                self.noteCatalogueError(error)
            }
        }
        stopHydration(of: digest)
        stopReplay(digest)
        states[digest]?.info.mounted = false
    }

    // MARK: - Containers

    /// Handles an image that chunksnap had the gate mount or unmount. If it was mounted, its readers need this node's
    /// help. If it was unmounted, containerd has no snapshot of it any more: it is removed, unless it is pinned.
    package func noteContainerImage(_ info: GateProtocol.ImageInfo, _ connection: UInt64) async {
        guard self.connection == connection, isSynced else { return }
        do {
            if info.mounted {
                states[info.manifest]?.info.mounted = true
                _ = try await open(try await storedManifest(info.manifest), name: nil, mount: false)
                hydrateForContainers(info.manifest)
            } else {
                noteUnmounted(info.manifest)
                _ = try await removeIfUnused(info.manifest)
            }
        } catch {
            parts.logger.error(
                "an image used by containers cannot be served",
                metadata: ["manifest": "\(info.manifest)", "mounted": "\(info.mounted)", "error": "\(error)"])
            guard info.mounted, let gate = parts.gate.current, gate.number == connection else { return }
            await refuse(GateClient.Opened(info: info, connection: gate))
        }
    }
}
