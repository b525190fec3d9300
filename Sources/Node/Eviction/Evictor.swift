import AgentTelemetry
import Catalogue
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import Fetching
import Glibc
import ImageState
import LinuxSystem
import Logging
import Prefetching
import Telemetry

/// Unmounts and removes images, each under its lock. `EvictionPolicy` chooses them.
@ImageActor
package struct Evictor {
    /// Time for which a user's command waits for another operation on an image, such as restoring it after a restart.
    private static let busyTimeout: Duration = .seconds(20)

    package let dependencies: ImageDependencies
    package let table: ImageTable
    package let locks: ImageLocks
    package let preheat: PreheatHolds
    package let recorder: ImageRecorder
    package let hydrator: Hydrator
    package let replayer: TraceReplayer
    package let layers: KnownLayers
    package let kept: KeptImages

    package nonisolated init(
        dependencies: ImageDependencies, table: ImageTable, locks: ImageLocks, preheat: PreheatHolds,
        recorder: ImageRecorder, hydrator: Hydrator, replayer: TraceReplayer, layers: KnownLayers, kept: KeptImages
    ) {
        self.dependencies = dependencies
        self.table = table
        self.locks = locks
        self.preheat = preheat
        self.recorder = recorder
        self.hydrator = hydrator
        self.replayer = replayer
        self.layers = layers
        self.kept = kept
    }

    /// Removes images, least recently used first. With `dryRun`, only lists those that it would remove.
    package func collect(_ collection: EvictionPolicy, dryRun: Bool) async throws -> [GarbageItem] {
        let deadline: ContinuousClock.Instant = .now + Self.busyTimeout
        var removed: [GarbageItem] = []
        while true {
            let pass: (removed: [GarbageItem], busy: [Digest]) = try await collectIdle(collection, dryRun: dryRun)
            removed = dryRun ? pass.removed : removed + pass.removed
            // Other collections do not wait, since the operation on an image may itself be waiting for room.
            guard case .all = collection, !pass.busy.isEmpty, .now < deadline else { return removed }
            // The operation may have mounted the image, so the candidates are chosen again.
            _ = await locks.waitUntilIdle(pass.busy, until: deadline)
            try Task.checkCancellation()
        }
    }

    /// One pass of `collect`. `busy` are the images that it skipped because of another operation.
    private func collectIdle(
        _ collection: EvictionPolicy, dryRun: Bool
    ) async throws -> (removed: [GarbageItem], busy: [Digest]) {
        let images = try await dependencies.gate.list()
        // Only the catalogue knows which images are pinned. If it cannot be read, nothing is removed.
        let records: [CatalogueImage]
        do throws(CatalogueError) { records = try await dependencies.catalogue.images() } catch {
            dependencies.metrics.catalogueErrors[error.reason].increment()
            throw error
        }
        let byDigest = Dictionary(records.map { ($0.manifest, $0) }, uniquingKeysWith: { first, _ in first })
        var goal = collection.goal
        var left = images
        var removed: [GarbageItem] = []
        var busy: [Digest] = []
        let candidates: [GateProtocol.ImageInfo] = collection.candidates(
            among: images, records: byDigest, held: preheat.images.union(locks.held.keys),
            dryRun: dryRun,
            now: WallClock.seconds, retained: table.retained)
        for info in candidates {
            if goal == 0 { break }
            guard !locks.isBusy(info.manifest) else {
                busy.append(info.manifest)
                continue
            }
            // An error concerns only this image, so the next one is tried.
            if info.mounted, await tolerating("cannot unmount an image", { try await close(info.manifest) }) != true {
                continue
            }
            let freed: UInt64
            if dryRun {
                freed = EvictionPolicy.freed(by: info, among: left)
                left.removeAll { $0.manifest == info.manifest }
            } else {
                do { freed = try await remove(info.manifest) } catch let error as AgentError {
                    // The image was mounted meanwhile, or is damaged. The next one is tried.
                    dependencies.logger.warning(
                        "an image could not be removed",
                        metadata: ["manifest": "\(info.manifest)", "error": "\(error)"])
                    continue
                }
            }
            if let wanted = goal { goal = wanted > freed ? wanted - freed : 0 }
            removed.append(
                GarbageItem(
                    manifestDigest: info.manifest, references: byDigest[info.manifest]?.references ?? [],
                    freedBytes: freed))
        }
        return (removed, busy)
    }

    /// Pins an image, so that collections skip it, or unpins it. If the image is already being removed, this waits for
    /// that and throws `notFound`.
    package func setPinned(_ digest: Digest, _ isPinned: Bool) async throws {
        try await locks.exclusively(digest) {
            guard try await dependencies.catalogue.setPinned(digest, isPinned) else {
                throw AgentError(
                    .notFound, "the catalogue does not have image \(digest): mount it by its reference first")
            }
        }
        if isPinned { table.claim(digest) }
        await kept.sendToGate()
        dependencies.logger.info(
            isPinned ? "image pinned" : "image unpinned", metadata: ["manifest": "\(digest)"])
    }

    private func remove(_ digest: Digest) async throws -> UInt64 {
        try await locks.exclusively(digest) {
            // The image may have been pinned since it was chosen.
            guard try await dependencies.catalogue.image(digest)?.isPinned != true else {
                throw AgentError(.conflict, "image \(digest) is pinned")
            }
            guard !preheat.images.contains(digest) else { throw AgentError(.conflict, "image \(digest) is preheated") }
            await replayer.learner.finish(digest)
            let freed = try await dependencies.gate.removeImage(digest)
            dependencies.metrics.evictedBytes.increment(by: freed)
            await forget(digest, "\(freed) bytes", ["bytes": "\(freed)"])
            return freed
        }
    }

    /// Forgets an image that the gate has removed for containerd. The caller holds its lock.
    package func noteReleased(_ digest: Digest) async {
        await replayer.learner.finish(digest)
        await forget(digest, "by containerd", ["by": "containerd"])
    }

    private func forget(_ digest: Digest, _ detail: String, _ metadata: Logger.Metadata) async {
        dependencies.metrics.events.note(.imageRemoved, "\(digest)", detail)
        dependencies.logger.info("image removed", metadata: metadata.merging(["manifest": "\(digest)"]) { $1 })
        await forget(digest)
    }

    /// Forgets an image that the gate does not have: its work, its sharing, its records and its files. The caller holds
    /// its lock.
    package func forget(_ digest: Digest) async {
        var keys: [BlobKey] = table.states[digest]?.keys ?? []
        // It was not restored on this connection.
        if keys.isEmpty { keys = await recorder.attempt { try await $0.image(digest)?.blobs.map(\.key) ?? [] } ?? [] }
        // Another image may have come meanwhile.
        let alone: [BlobKey] = withdraw(keys, of: digest)
        dependencies.cluster?.images.part(digest, alone: alone)
        table.apply(.removed, to: digest)
        await recorder.attempt { try await $0.remove(digest) }
        await removeFiles(of: digest, keys)
    }

    private func removeFiles(of digest: Digest, _ keys: [BlobKey]) async {
        let content: ContentStore = dependencies.content
        let listing: ManifestListing? = await dependencies.disk.run {
            content.remove(.image, digest)
            return content.listing(of: digest)
        }
        let areAllListed: Bool = await table.readListings(dependencies)
        // It is being pulled again, or the other images are not known. If it stays away, `MetadataSweeper` comes.
        guard locks.held[digest] == nil, table.isComplete else { return }
        let needed: Set<Digest> = Set(locks.neededLayers.joined())
        let indexes: [Digest] = keys.filter { !table.states.has(.name($0.blob)) && !table.states.has(.index($0.index)) }
            .map(\.index)
        let names: [Digest] = keys.map(\.blob).filter { !needed.contains($0) && !table.states.has(.name($0)) }
        let files: [ManifestListing.Item] = (listing?.files ?? []).filter { item in
            if case .checkpoints(let pair) = item, needed.contains(pair.content) { return false }
            return !table.states.has(.listed(item))
        }
        for name in names { layers.forget(name) }
        for pair in listing?.pairs ?? [] where !needed.contains(pair.content) {
            if !table.states.has(.listed(.checkpoints(pair))) { layers.forget(unlisted: pair) }
        }
        await dependencies.disk.run {
            for name in names { content.remove(.access, name) }
            // An unreadable manifest may name the same files, so they are left to `MetadataSweeper`.
            guard areAllListed else { return }
            content.removeFiles(of: digest, unshared: files)
            for index in indexes { content.remove(.index, index) }
        }
    }

    /// Drops the blobs that an image no longer has, if the gate has reported another list. The caller adopts that list.
    package func forgetBlobs(of digest: Digest, but staying: [BlobKey]) {
        guard let keys: [BlobKey] = table.states[digest]?.keys, keys != staying else { return }
        let dropped: [BlobKey] = keys.filter { !staying.contains($0) }
        for key in withdraw(dropped, of: digest) { layers.forget(key.blob) }
        table.states[digest]?.keys = keys.filter(staying.contains)
    }

    /// Ends an image's work, and drops these of its blobs. Returns those that no other image has.
    private func withdraw(_ dropped: [BlobKey], of digest: Digest) -> [BlobKey] {
        let alone: [BlobKey] = table.alone(dropped, but: digest)
        hydrator.stop(digest)
        replayer.stop(digest)
        dependencies.fetchQueue.post(.detach(alone))
        dependencies.fetchQueue.post(.removed(digest, dropped))
        return alone
    }

    /// Removes one image on a user's request. `name` is the user's name for it. Returns the bytes freed. Throws an
    /// error that says what keeps the image, if something does.
    package func removeOnRequest(_ digest: Digest, name: String) async throws -> UInt64 {
        guard !preheat.images.contains(digest) else {
            throw AgentError(.conflict, "\(name) is preheated: remove it from the preheat list first")
        }
        guard locks.held[digest] == nil else {
            throw AgentError(.conflict, "\(name) is being fetched: stop its prefetch first")
        }
        guard await locks.waitUntilIdle([digest], until: .now + Self.busyTimeout) else {
            throw AgentError(.conflict, "another operation on \(name) is still running: try again")
        }
        guard try await dependencies.catalogue.image(digest)?.isPinned != true else {
            throw AgentError(.conflict, "\(name) is pinned: run chunkctl unpin \(digest.short) first")
        }
        do {
            try await locks.exclusively(digest) { try await unmount(digest) }
            return try await remove(digest)
        } catch let error as AgentError where error.refusal == .busy {
            throw AgentError(.inUse, error.message.replacing("image \(digest)", with: name), errno: error.errno)
        }
    }

    /// Unmounts and removes an image, unless it is in use, pinned, preheated, retained or being fetched. Returns the
    /// bytes freed, or nil if the image stays.
    package func removeIfUnused(_ digest: Digest) async throws -> UInt64? {
        if preheat.images.contains(digest) { return nil }
        guard locks.held[digest] == nil, try await dependencies.catalogue.image(digest)?.isPinned != true else {
            return nil
        }
        if kept.shares.contains(digest) {
            if table.isMounted(digest) || table.retained.contains(digest) { return nil }
            table.apply(.retained, to: digest)
            await kept.sendToGate()
            return nil
        }
        do { return try await close(digest) ? try await remove(digest) : nil } catch let error as AgentError
            where error.refusal == .busy || error.code == .conflict
        {
            // A container that still runs uses the image's file system. A later collection removes the image.
            return nil
        }
    }

    /// Removes, retains or keeps an image that containerd has removed.
    package func noteRemovedByContainerd(_ digest: Digest) async throws {
        _ = try await removeIfUnused(digest)
        table.apply(.kept, to: digest)
    }

    /// Removes an image if the node has it only as a holder.
    package func removeRetained(_ digest: Digest) async throws {
        guard try await dependencies.catalogue.image(digest)?.isPinned != true, !preheat.images.contains(digest),
            table.retained.contains(digest), table.states[digest]?.info.mounted == false, !locks.isBusy(digest),
            locks.held[digest] == nil
        else { return }
        _ = try await remove(digest)
    }

    /// Removes the layers of pulls that have failed or were given up. Returns the bytes freed.
    package func removeSpareLayers() async -> UInt64 {
        if dependencies.gate.isAbsent { return 0 }
        var freed: UInt64 = 0
        do { freed = try await dependencies.gate.removeLayers(but: Set(locks.neededLayers.joined())) } catch {
            ToleratedErrors.note("cannot remove unused layers", error)
        }
        dependencies.metrics.evictedBytes.increment(by: freed)
        if freed > 0 { dependencies.logger.info("layers without an image removed", metadata: ["bytes": "\(freed)"]) }
        return freed
    }

    // MARK: - Unmounting

    /// Unmounts an image. Returns false when its mount is still in use: by another mount, by containers, or by
    /// containerd, which is about to start one.
    package func close(_ digest: Digest) async throws -> Bool {
        try await locks.exclusively(digest) { try await closeNow(digest) }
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
    private func unmount(_ digest: Digest) async throws(AgentError) {
        try await dependencies.gate.closeImage(digest)
        noteUnmounted(digest)
    }

    package func noteUnmounted(_ digest: Digest) {
        dependencies.fetchQueue.post(.unmounted(digest, table.states[digest]?.keys ?? []))
        Task { await recorder.attempt { try await $0.removeUnprovenOrigins(of: digest) } }
        hydrator.stop(digest)
        replayer.stop(digest)
        table.states[digest]?.info.mounted = false
    }
}
