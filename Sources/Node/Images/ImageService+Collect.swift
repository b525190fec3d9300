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
import Telemetry

/// Makes room by removing unused images, least recently used first.
extension ImageService {
    /// The reason for making room, and the amount.
    package enum Collection: Sendable {
        /// Remove everything that no mount and no pin keeps.
        case all
        /// Remove images down to the low-water mark.
        case quota(resident: UInt64)
        /// Free at least these bytes, since a write did not fit.
        case bytes(UInt64)
        /// Free these bytes, since too little of the disk is free. Images that were just used stay, as they may be
        /// about to be mounted.
        case free(UInt64)
    }

    /// How long an image stays after its last use while there still is space.
    private static let leastAge = 120.0

    /// How long an image that is still mounted stays after its last use: `chunkctl mount` may be about to bind it.
    private static let leastMountedAge = 10.0

    /// Bytes that are freed at once on a full disk: enough for the arena and the next few writes.
    static let roomStep: UInt64 = 128 << 20

    /// Time for which a user's command waits for another operation on an image, such as its takeover after a restart.
    private static let busyTimeout: Duration = .seconds(20)

    /// Removes images, least recently used first. With `dryRun`, only lists those that it would remove.
    package func collect(_ collection: Collection, dryRun: Bool) async throws -> [GarbageItem] {
        let deadline: ContinuousClock.Instant = .now + Self.busyTimeout
        var removed: [GarbageItem] = []
        while true {
            let pass: (removed: [GarbageItem], busy: [Digest]) = try await collectIdle(collection, dryRun: dryRun)
            removed = dryRun ? pass.removed : removed + pass.removed
            // Other collections do not wait, since the operation on an image may itself be waiting for room.
            guard case .all = collection, !pass.busy.isEmpty, .now < deadline else { return removed }
            // The operation may have mounted the image, so the candidates are chosen again.
            _ = await waitUntilIdle(pass.busy, until: deadline)
            try Task.checkCancellation()
        }
    }

    /// One pass of `collect`. `busy` are the images that it skipped because of another operation.
    private func collectIdle(
        _ collection: Collection, dryRun: Bool
    ) async throws -> (removed: [GarbageItem], busy: [Digest]) {
        let images = try await parts.gate.list()
        // Only the catalogue knows which images are pinned. If it cannot be read, nothing is removed.
        let records: [CatalogueImage]
        do throws(CatalogueError) { records = try await parts.catalogue.images() } catch {
            parts.metrics.catalogueErrors[error.reason].increment()
            throw error
        }
        let byDigest = Dictionary(records.map { ($0.manifest, $0) }, uniquingKeysWith: { first, _ in first })
        var goal = try await goal(collection)
        var left = images
        var removed: [GarbageItem] = []
        var busy: [Digest] = []
        let now = WallClock.seconds
        var usedBefore = Double.infinity
        if case .free = collection { usedBefore = now - Self.leastAge }
        // Users may unmount their mounts of an image with umount(8), and chunkgate's own mount then stays. Only an
        // attempt to unmount it tells whether it is in use, so a dry run leaves such images out.
        let candidates = images.filter { !($0.mounted && dryRun) && byDigest[$0.manifest]?.isPinned != true }
            .map { info -> (lastUsed: Double, info: GateProtocol.ImageInfo) in
                let lastUsed = byDigest[info.manifest]?.lastUsed ?? 0
                // If the last use is in the future, the clock was ahead then. Such an image would stay until that time
                // has come.
                return (lastUsed > now + Self.leastAge ? 0 : lastUsed, info)
            }
            .filter { $0.lastUsed < ($0.info.mounted ? min(usedBefore, now - Self.leastMountedAge) : usedBefore) }
            .filter { held[$0.info.manifest] == nil }
            .sorted { ($0.lastUsed, $0.info.manifest) < ($1.lastUsed, $1.info.manifest) }
        for (_, info) in candidates {
            if let wanted = goal, wanted == 0 { break }
            guard !isBusy(info.manifest) else {
                busy.append(info.manifest)
                continue
            }
            // An error concerns only this image, so the next one is tried.
            if info.mounted { guard (try? await close(info.manifest)) == true else { continue } }
            var freed = Self.freed(by: info, among: left)
            if !dryRun {
                do { freed = try await remove(info.manifest) } catch let error as AgentError {
                    // The image was mounted meanwhile, or is damaged. The next one is tried.
                    parts.logger.warning(
                        "an image could not be removed",
                        metadata: ["manifest": "\(info.manifest)", "error": "\(error)"])
                    continue
                }
            }
            left.removeAll { $0.manifest == info.manifest }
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
        try await exclusively(digest) {
            guard try await parts.catalogue.setPinned(digest, isPinned) else {
                throw AgentError(
                    .notFound, "the catalogue does not have image \(digest): mount it by its reference first")
            }
        }
        parts.logger.info(
            isPinned ? "image pinned" : "image unpinned", metadata: ["manifest": "\(digest)"])
    }

    /// Frees the bytes over the quota, if there are any. A problem is logged once.
    func keepQuota(resident: UInt64) async {
        guard policy.quota.high > 0, resident > policy.quota.high else { return quotaProblem = "" }
        let resident = resident - min(resident, await removeSpareLayers())
        do {
            _ = try await collect(.quota(resident: resident), dryRun: false)
            quotaProblem = ""
        } catch {
            if quotaProblem != "\(error)" {
                parts.logger.error(
                    "the cache is over its quota and nothing can be removed",
                    metadata: ["bytes": "\(resident)", "quota": "\(policy.quota.high)", "error": "\(error)"])
            }
            quotaProblem = "\(error)"
        }
    }

    /// Bytes to free, or nil for as many as possible.
    private func goal(_ collection: Collection) async throws -> UInt64? {
        switch collection {
        case .bytes(let bytes), .free(let bytes): return bytes
        case .quota(let resident): return resident > policy.quota.low ? resident - policy.quota.low : 0
        case .all: return nil
        }
    }

    /// Bytes that the gate will report as freed: the image's bootstrap, and the resident bytes of blobs that only this
    /// image names.
    private static func freed(by info: GateProtocol.ImageInfo, among images: [GateProtocol.ImageInfo]) -> UInt64 {
        let others = images.filter { $0.manifest != info.manifest }
        let alone = info.blobs.filter { blob in
            !others.contains { $0.blobs.contains { $0.handle == blob.handle } }
        }
        return info.bootstrapSize + alone.reduce(0) { $0 + $1.residentBytes }
    }

    private func remove(_ digest: Digest) async throws -> UInt64 {
        try await exclusively(digest) {
            // The image may have been pinned since it was chosen.
            guard try await parts.catalogue.image(digest)?.isPinned != true else {
                throw AgentError(.conflict, "image \(digest) is pinned")
            }
            let freed = try await parts.gate.removeImage(digest)
            let keys = states[digest]?.keys ?? []
            // Another image may have come meanwhile.
            let alone = alone(keys, but: digest)
            if let id = states[digest]?.hydration { parts.pipeline.post(.stopBulk(id)) }
            stopReplay(digest)
            parts.pipeline.post(.detach(alone))
            parts.pipeline.post(.removed(digest, keys))
            parts.cluster?.part(digest, keys, alone: alone)
            states[digest] = nil
            parts.metrics.evictedBytes.increment(by: freed)
            parts.metrics.events.note(.imageRemoved, "\(digest)", "\(freed) bytes")
            parts.logger.info("image removed", metadata: ["manifest": "\(digest)", "bytes": "\(freed)"])
            do throws(CatalogueError) { try await parts.catalogue.remove(digest) } catch { noteCatalogueError(error) }
            let (content, others) = (parts.content, Array(states.keys))
            // Layers with equal data have one chunk index.
            let indexes = Set(alone.map(\.index)).subtracting(states.values.flatMap(\.keys).map(\.index))
            await parts.disk.run {
                content.removeTables(of: digest, others: others)
                content.removeDocuments(of: digest, others: others)
                content.remove(.image, digest)
                for index in indexes { content.remove(.index, index) }
            }
            return freed
        }
    }

    /// Removes one image on a user's request. `name` is the user's name for it. Returns the bytes freed. Throws an
    /// error that says what keeps the image, if something does.
    package func removeOnRequest(_ digest: Digest, name: String) async throws -> UInt64 {
        guard held[digest] == nil else {
            throw AgentError(.conflict, "\(name) is being fetched: stop its prefetch first")
        }
        guard await waitUntilIdle([digest], until: .now + Self.busyTimeout) else {
            throw AgentError(.conflict, "another operation on \(name) is still running: try again")
        }
        guard try await parts.catalogue.image(digest)?.isPinned != true else {
            throw AgentError(.conflict, "\(name) is pinned: run chunkctl unpin \(digest.short) first")
        }
        do {
            try await exclusively(digest) { try await unmount(digest) }
            return try await remove(digest)
        } catch let error as AgentError where error.refusal == .busy {
            throw AgentError(.inUse, error.message.replacing("image \(digest)", with: name), errno: error.errno)
        }
    }

    /// Unmounts and removes an image, unless it is in use, pinned or being fetched. Returns the bytes freed, or nil if the image
    /// stays.
    func removeIfUnused(_ digest: Digest) async throws -> UInt64? {
        guard held[digest] == nil, try await parts.catalogue.image(digest)?.isPinned != true else { return nil }
        do { return try await close(digest) ? try await remove(digest) : nil } catch let error as AgentError
            where error.refusal == .busy || error.code == .conflict
        {
            // A container that still runs uses the image's file system. A later collection removes the image.
            return nil
        }
    }
}
