import AgentTelemetry
import ChunkCore
import Concurrency
import ControlAPI
import Downloads
import Fetching
import Glibc
import ImageState
import LinuxSystem
import Logging
import OCISpec
import Prefetching
import RegistryClient
import Settings
import Telemetry

/// Decides when caches are evicted: to keep the quota, to keep part of the file system free for other programs, before
/// a download, and after a write did not fit.
@ImageActor
package final class SpaceManager {
    /// Frees about these bytes of a cache, from entries that have been unused for that long. Returns the bytes freed.
    package typealias Shrink = @Sendable (UInt64, Duration) async -> UInt64

    /// An optional download was refused. Unlike a full disk, that is no reason to remove what other downloads have left.
    package struct NoRoom: Error, CustomStringConvertible {
        package let description: String = "the download would take the disk below quota.minFree"
    }

    /// Time for which pieces and the mirror's blobs stay after their last use, like images.
    private static let leastAge = Duration.seconds(EvictionPolicy.leastAge)
    /// Limit of the wait for another eviction, which may itself wait for the caller's image.
    private static let turnTimeout = Duration.seconds(10)
    /// Time until the next attempt after one that freed too little.
    static let pauseAfterNothing = Duration.seconds(30)
    /// Bytes that are freed at once on a full disk: enough for the arena and the next few writes.
    private static let roomStep: UInt64 = 128 << 20

    let dependencies: ImageDependencies
    let evictor: Evictor
    let hydrator: Hydrator
    private let spools: SpoolTable
    private let shrinkMirror: Shrink
    package nonisolated let directory: String
    package nonisolated let downloads: SpaceBudget
    package let duplicates: DuplicateChunks
    /// A change applies with the next maintenance.
    package var quota: AgentSettings.Quota
    /// The reason why the cache could not be held to its quota last time. Empty when it could.
    private var quotaProblem = ""
    /// Whether the disk is nearly full and no image could be removed.
    package private(set) var isSpaceLow = false
    /// Whether the last attempt to make room for a write found nothing to remove.
    private var isWriteRefused: Bool = false
    var reservations = ReservationState()
    let onDemandList: OnDemandList
    /// After an eviction that freed too little: until when another is pointless, and whether space was scarce then.
    private var pause: (until: ContinuousClock.Instant, wasScarce: Bool)?
    /// The generation of the images at the last eviction by `keepFree`. An unmount since then can end the pause.
    private var examinedImages: UInt64 = 0
    var isEvicting: Bool = false
    /// The size of the gate's cache at the last maintenance.
    private var cachedBytes: UInt64 = 0
    /// When the last pull ended, which may have left layers for its next try.
    private var lastPull: ContinuousClock.Instant = .now

    package nonisolated init(
        _ dependencies: ImageDependencies, _ evictor: Evictor, _ hydrator: Hydrator, _ spools: SpoolTable,
        _ settings: AgentSettings, _ shrinkMirror: @escaping Shrink
    ) {
        (self.dependencies, self.evictor, self.hydrator, self.spools) = (dependencies, evictor, hydrator, spools)
        self.shrinkMirror = shrinkMirror
        downloads = spools.budget
        downloads.setMinFree(percent: settings.quota.minFreePercent)
        directory = settings.stateDirectory
        duplicates = DuplicateChunks(dependencies, directory: directory + "/agent")
        onDemandList = OnDemandList(stateDirectory: directory, dependencies, hydrator)
        quota = settings.quota
    }

    /// Frees the bytes over the quota, if there are any. A problem is logged once.
    package func keepQuota(resident: UInt64) async {
        cachedBytes = resident
        guard quota.highWaterBytes > 0, resident > quota.highWaterBytes else { return quotaProblem = "" }
        let resident = resident - min(resident, await evictor.removeSpareLayers())
        do {
            _ = try await evictor.collect(.bytes(resident - min(resident, quota.lowWaterBytes)), dryRun: false)
            quotaProblem = ""
        } catch {
            if quotaProblem != "\(error)" {
                dependencies.logger.error(
                    "the cache is over its quota and nothing can be removed",
                    metadata: ["bytes": "\(resident)", "quota": "\(quota.highWaterBytes)", "error": "\(error)"])
            }
            quotaProblem = "\(error)"
        }
    }

    /// Evicts unused caches while too little space is free, or will be after the running downloads. Images in use stay.
    package func keepFree() async {
        guard !isEvicting else { return }
        // The disk's figures do not show whether a write would be refused again.
        if isWriteRefused, let pause, ContinuousClock.now < pause.until { return }
        isWriteRefused = false
        guard let outlook: Outlook = await outlook(), outlook.excess > 0 else { return setSpaceLow(nil) }
        if outlook.isScarce, dependencies.registry.dropTemporaryCopies(onlyOptional: true) { return }
        // Copies for peers are optional, however recently they were used.
        if outlook.isLow, await shrinkMirror(outlook.marks.minimum - outlook.free, .zero) > 0 { return }
        // An alarm is raised only right after an attempt.
        let hasChanged = evictor.table.states.generation != examinedImages
        guard !isEvicting, !isPaused(outlook) || outlook.isLow && (!isSpaceLow || hasChanged) else { return }
        isEvicting = true
        defer { isEvicting = false }
        examinedImages = evictor.table.states.generation
        var reason: String = "all cached images are in use, pinned, preheated, or were used in the last two minutes"
        do {
            try await evict(outlook)
            // The kubelet is evicting pods, and cannot remove the images of volumes itself.
            if pause != nil, let left = await self.outlook(), left.isLow {
                try await evictImages(ifThatFrees: left.marks.minimum - left.free, by: EvictionPolicy.bytes)
            }
        } catch { reason = "\(error)" }
        // Shared extents free less than was counted, and the next check then goes on.
        setSpaceLow(await self.outlook()?.isLow == true && pause != nil ? reason : nil)
    }

    /// Evicts unused caches for the running downloads and `bytes` more, before they are written. It refuses nothing.
    /// - Parameter reserved: bytes that were allocated a moment ago, and may be the reason why space is short.
    package func prepare(for bytes: UInt64 = 0, afterReserving reserved: UInt64 = 0, isPreheat: Bool = false) async {
        guard await outlook(adding: bytes)?.excess ?? 0 > 0, await beginEvicting() else { return }
        defer { isEvicting = false }
        guard let outlook: Outlook = await outlook(adding: bytes), outlook.excess > 0 else { return }
        // The kubelet would evict pods, which costs more than fetching a recently used image again.
        let isUrgent: Bool = outlook.isScarce && outlook.free + reserved >= outlook.marks.minimum && !isPreheat
        guard isUrgent || !isPaused(outlook) else { return }
        await tolerating("cannot evict caches") { try await evict(outlook, adding: bytes) }
        guard isUrgent, let left: Outlook = await self.outlook(adding: bytes), left.isScarce else { return }
        let lacking: UInt64 = left.marks.minimum - left.expected
        let freed: UInt64 = await shrinkMirror(lacking, .zero)
        if freed < lacking {
            await tolerating("cannot evict images") {
                try await evictor.collect(.bytes(lacking - freed), dryRun: false)
            }
        }
    }

    /// Waits for another eviction, and sets `isEvicting`. False if that takes too long.
    func beginEvicting() async -> Bool {
        let deadline: ContinuousClock.Instant = .now + Self.turnTimeout
        while isEvicting {
            guard ContinuousClock.now < deadline, (try? await Task.sleep(for: .milliseconds(20))) != nil else {
                return false
            }
        }
        isEvicting = true
        return true
    }

    /// Returns the entry of a model's files in `downloads`, which the caller ends.
    /// - Throws: `NoRoom` if optional files do not fit. No image is evicted for those that would not fit anyway.
    package func beginDownload(ofFiles sizes: [Digest: UInt64], isOptional: Bool, isPreheat: Bool = false) async throws
        -> UInt64
    {
        guard isOptional else { return downloads.begin(sizes, isPreheat: isPreheat) }
        let download: UInt64 = downloads.begin([:])
        // A disk that cannot be measured has no room.
        let fits: Bool? = await tolerating("cannot make room for a file") { try await admit(sizes, to: download) }
        if fits == true { return download }
        downloads.end(download)
        try Task.checkCancellation()
        throw NoRoom()
    }

    private func admit(_ sizes: [Digest: UInt64], to download: UInt64) async throws -> Bool {
        func lacking() async throws -> UInt64 {
            // In one step, so that no download ends between the measurement and the decision.
            try await dependencies.disk.run { [downloads] () throws(SystemError) in
                downloads.admit(sizes, to: download, on: try FileSystemSpace(at: downloads.directory))
            }
        }
        if try await lacking() == 0 { return true }
        guard await beginEvicting() else { return false }
        defer { isEvicting = false }
        spools.dropUnused(for: Self.leastAge)
        var short: UInt64 = try await lacking()
        if short == 0 { return true }
        short -= min(short, await shrinkMirror(short, Self.leastAge))
        if short > 0 { try await evictImages(ifThatFrees: short) }
        return try await lacking() == 0
    }

    /// For optional data, only unused images are evicted, and never what a download can resume from.
    func evictImages(ifThatFrees bytes: UInt64, by policy: (UInt64) -> EvictionPolicy = EvictionPolicy.free)
        async throws
    {
        let unused: [GarbageItem] = try await evictor.collect(policy(bytes), dryRun: true)
        guard unused.reduce(0, { $0 + $1.freedBytes }) >= bytes else { return }
        _ = try await evictor.collect(policy(bytes), dryRun: false)
    }

    /// Makes room for tar layers, and returns their entry in `downloads`, which the caller ends.
    /// - Parameter isShared: their compressed pieces are kept for peers.
    package func beginDownload(of layers: [OCIImage.Layer], isShared: Bool, isPreheat: Bool) async -> UInt64 {
        let sizes: [Digest: UInt64] = layers.reduce(into: [:]) { sizes, layer in
            // The unpacked size is not known yet. Most layers give two to three times their compressed size.
            let factor: UInt64 = layer.compression == .none ? 1 : 3
            sizes[layer.diffID] = factor * min(layer.descriptor.size, SpaceLedger.maxSize)
        }
        let download: UInt64 = downloads.begin(sizes, isPreheat: isPreheat)
        // Their spools reserve the pieces afterwards, if they fit.
        let pieces: UInt64 = layers.reduce(0) { $0 + min($1.descriptor.size, SpaceLedger.maxSize) }
        await prepare(for: isShared ? pieces : 0, isPreheat: isPreheat)
        return download
    }

    /// Frees the duplicate chunks of an image, and reserves its space if the request has not.
    package func noteOpened(_ image: Digest, _ blobs: [BlobParts]) {
        duplicates.share(blobs)
        if isReadOnDemand(image) {
            // The gate may have opened its blobs anew.
            reservations.lastSent = nil
            Task { await sendPolicy() }
        }
        guard hydrator.jobs[image] != nil else { return }
        Task { await reserve(forHydrationOf: image) }
    }

    /// The bytes that retention may add without causing an eviction, even after the running downloads.
    package func roomForRetention() async -> UInt64 {
        guard !isSpaceLow, let space: FileSystemSpace = await space() else { return 0 }
        var room: UInt64 = Self.room(in: space)
        room -= min(room, downloads.unwritten(on: space))
        if let outlook: Outlook = await outlook() {
            room = min(room, outlook.expected - min(outlook.expected, outlook.marks.stop))
        }
        return quota.highWaterBytes > 0 ? min(room, quota.lowWaterBytes - min(quota.lowWaterBytes, cachedBytes)) : room
    }

    private static func room(in space: FileSystemSpace) -> UInt64 {
        space.free - min(space.free, SpaceLedger.leastFree(of: space.total))
    }

    /// The free space now, and once the running downloads have ended.
    private struct Outlook {
        let marks: SpaceMarks
        let free: UInt64
        let expected: UInt64

        var excess: UInt64 { marks.excess(free: expected) }
        var isLow: Bool { free < marks.minimum }
        var isScarce: Bool { expected < marks.minimum }
    }

    /// Nil if `quota.minFree` is 0, or the disk cannot be measured.
    private func outlook(adding bytes: UInt64 = 0) async -> Outlook? {
        let hydration: UInt64 = downloads.noteHydration(unwritten: await dependencies.fetchQueue.unwritten())
        guard quota.minFreePercent > 0, let space: FileSystemSpace = await space(),
            let marks = SpaceMarks(total: space.total, minFreePercent: quota.minFreePercent, cachedBytes: cachedBytes)
        else { return nil }
        // No cache is given up for what the whole disk could not hold.
        let planned: UInt64 = [bytes, downloads.unwritten(on: space), hydration]
            .filter { $0 < space.total }.reduce(0, +)
        return Outlook(marks: marks, free: space.free, expected: space.free - min(space.free, planned))
    }

    /// Whether the last eviction found too little a moment ago. On a disk that others have filled, that is the normal
    /// state, and not every pull should list all images.
    private func isPaused(_ outlook: Outlook) -> Bool {
        pause.map { ContinuousClock.now < $0.until && ($0.wasScarce || !outlook.isScarce) } ?? false
    }

    /// Evicts what is cheapest to lose first: what pulls have left, the mirror's blobs, and then images.
    private func evict(_ first: Outlook, adding bytes: UInt64 = 0) async throws {
        pause = (.now + Self.pauseAfterNothing, first.isScarce)
        spools.dropUnused(for: first.isScarce ? .zero : Self.leastAge)
        if first.isScarce { _ = dependencies.registry.dropTemporaryCopies(onlyOptional: true) }
        if first.isLow || lastPull + Self.leastAge < .now { _ = await evictor.removeSpareLayers() }
        // Once begun, eviction goes on to the upper mark.
        var left: UInt64 = await outlook(adding: bytes).map { $0.marks.stop - min($0.marks.stop, $0.expected) } ?? 0
        if left > 0 { left -= min(left, await shrinkMirror(left, Self.leastAge)) }
        if left > 0 {
            left -= min(left, try await evictor.collect(.free(left), dryRun: false).reduce(0) { $0 + $1.freedBytes })
        }
        if left == 0 { pause = nil }
    }

    /// Removes pieces and layers that pulls have left. Returns whether there were any.
    func dropLeftovers() async -> Bool {
        let hadPieces = spools.dropUnused()
        return await evictor.removeSpareLayers() > 0 || hadPieces
    }

    private func space() async -> FileSystemSpace? {
        await tolerating("cannot measure the disk") { try await measure() }
    }

    func measure() async throws -> FileSystemSpace {
        try await dependencies.disk.run { [directory] () throws(SystemError) in
            // Only this part of the state is mounted in the agent's pod.
            try FileSystemSpace(at: directory + "/agent")
        }
    }

    /// Makes room after a write did not fit. Returns whether something was removed.
    package func makeRoom() async -> Bool {
        // It may be too little.
        var isDropped = await dropLeftovers()
        if await shrinkMirror(Self.roomStep, .zero) > 0 { isDropped = true }
        do {
            if try await !evictor.collect(.bytes(Self.roomStep), dryRun: false).isEmpty || isDropped { return true }
            setSpaceLow("a write did not fit, and all cached images are in use or pinned")
        } catch { setSpaceLow("a write did not fit: \(error)") }
        isWriteRefused = true
        pause = (.now + Self.pauseAfterNothing, wasScarce: true)
        // A file system without fallocate(2) may no longer have what the gate has promised.
        reservations.covered = []
        return isDropped
    }

    /// Makes room for a download that nobody waits for. Throws if it would exceed the quota or use the space that must
    /// stay free. No image is evicted for a download that would not fit anyway.
    /// - Parameter others: the bytes that other preheated images have yet to write.
    package func makeRoom(forOptional bytes: UInt64, besides others: UInt64 = 0) async throws {
        guard try await shortfall(for: bytes, besides: others) != nil else { return }
        spools.dropUnused()
        guard let short = try await shortfall(for: bytes, besides: others) else { return }
        try await evictImages(ifThatFrees: short.bytes)
        guard let left = try await shortfall(for: bytes, besides: others) else { return }
        throw AgentError(
            .state,
            "not enough space in \(directory): \(left.bytes >> 20 + 1) MiB more are needed to keep \(left.setting)")
    }

    /// Makes room for a download that a mount waits for, so that it does not fail after hours. Throws if the disk
    /// cannot hold it. The quota is restored later, as after any pull.
    package func makeRoom(for bytes: UInt64, of name: String) async throws {
        func lacking() async -> UInt64 { await space().map { bytes - min(bytes, Self.room(in: $0)) } ?? 0 }
        guard await lacking() > 0 else { return }
        _ = await dropLeftovers()
        let short: UInt64 = await lacking()
        let evictable: UInt64 = try await evictAnything(short)
        guard evictable >= short else {
            throw AgentError(
                .gateRefused,
                "not enough space in \(directory): \(name) needs \(bytes >> 20 + 1) MiB, which is "
                    + "\((short - evictable) >> 20 + 1) MiB more than can be freed; free up space or select fewer files",
                errno: ENOSPC)
        }
    }

    /// Frees these bytes, however recently the caches were used. No image is evicted if all of them would free too little.
    /// Returns the bytes that were freed, or that could be.
    func evictAnything(_ bytes: UInt64) async throws -> UInt64 {
        if bytes == 0 { return 0 }
        let mirrored = await shrinkMirror(bytes, .zero)
        guard mirrored < bytes else { return mirrored }
        let policy = EvictionPolicy.bytes(bytes - mirrored)
        let unused = try await evictor.collect(policy, dryRun: true)
        // An image that was unmounted before it was complete still has its reservation, which the estimate omits.
        let unmounted = unused.map(\.manifestDigest).filter { !evictor.table.retained.contains($0) }
        let reserved = min(
            unmounted.reduce(0) { $0 + absentBytes(of: $1) },
            try await dependencies.gate.counters()[.reservedBytes] ?? 0)
        let estimate = unused.reduce(mirrored + reserved) { $0 + $1.freedBytes }
        guard estimate >= bytes else { return estimate }
        // This frees less than estimated if the download keeps files of the evicted images.
        return try await evictor.collect(policy, dryRun: false).reduce(mirrored) { $0 + $1.freedBytes }
    }

    /// The bytes to free before `bytes` can be written, and the setting that requires it. Nil if they fit.
    private func shortfall(for bytes: UInt64, besides others: UInt64) async throws -> (bytes: UInt64, setting: String)?
    {
        downloads.noteHydration(unwritten: await dependencies.fetchQueue.unwritten())
        let disk: UInt64 = downloads.shortfall(forPreheating: bytes, others: others, on: try await measure())
        var cache: UInt64 = 0
        if quota.highWaterBytes > 0 {
            let counters = try await dependencies.gate.counters()
            let wanted: UInt64 = (counters[.residentBytes] ?? 0) + (counters[.reservedBytes] ?? 0) + bytes + others
            cache = wanted - min(wanted, quota.highWaterBytes)
        }
        if disk == 0, cache == 0 { return nil }
        return disk > cache ? (disk, "quota.minFree") : (cache, "quota.highWater")
    }

    /// Notes the reason why no image could be removed although space is short, or nil when there is enough. Each change
    /// is logged once.
    private func setSpaceLow(_ reason: String?) {
        let isLow = reason != nil
        guard isLow != isSpaceLow else { return }
        isSpaceLow = isLow
        dependencies.metrics.diskLow.set(isLow ? 1 : 0)
        guard let reason else { return dependencies.logger.info("there is enough space on the disk again") }
        dependencies.logger.error(
            "the disk is full or nearly so, and no image can be removed: cached chunks can be read, and only images that fit are hydrated",
            metadata: [
                "directory": "\(directory)", "minFree": "\(quota.minFreePercent) %",
                "reason": "\(reason)",
                "advice": "free space there, use a larger disk, or lower quota.minFree",
            ])
    }

    /// Protects an image's layers from `Evictor.removeSpareLayers` while `body` runs. After a failure they stay for the
    /// next try, unless they have filled the disk.
    package func keepingLayers<Value: Sendable>(
        of manifest: ResolvedManifest, _ body: () async throws -> Value
    ) async throws -> Value {
        guard !manifest.layers.isEmpty else { return try await body() }
        defer { lastPull = .now }
        do { return try await evictor.locks.needing(manifest.layers.map(\.diffID), body) } catch let error
            as AgentError where [ENOSPC, EDQUOT].contains(error.errno)
        {
            _ = await evictor.removeSpareLayers()
            throw error
        }
    }

    /// How long an image waits for a gate that is being replaced, and how often it is tried. A gate that goes away
    /// again and again is broken.
    private static let gateTimeout = Duration.seconds(10)
    package static let gateTries = 3

    /// Has the gate do something. If the disk is full, this removes unused images and tries again. If the gate is
    /// replaced meanwhile, it asks the new one.
    package func inGate<Value>(_ body: () async throws -> Value) async throws -> Value {
        var tries = 0
        while true {
            do { return try await body() } catch let error as AgentError {
                tries += 1
                guard tries < Self.gateTries, await mayRepeat(after: error) else { throw error }
            }
        }
    }

    private func mayRepeat(after error: AgentError) async -> Bool {
        if [ENOSPC, EDQUOT].contains(error.errno) { return await makeRoom() }
        guard error.code == .gateAway else { return false }
        return await dependencies.gate.isBack(within: Self.gateTimeout)
    }
}
