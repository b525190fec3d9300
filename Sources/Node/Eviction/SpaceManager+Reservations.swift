import AgentTelemetry
import ChunkCore
import ControlAPI
import FetchScheduling
import Fetching
import ImageState
import LinuxSystem
import Prefetching
import Settings
import Telemetry

/// What the gate has reserved for hydration. A value.
struct ReservationState {
    /// The hydration jobs that have their space. An image gets a new job when its blobs change or the gate is replaced.
    var covered: Set<UInt64> = []
    /// The jobs that do not fit, with the time from which unused images may be evicted for them again.
    var waiting: [UInt64: ContinuousClock.Instant] = [:]
    /// Whether the fetch engine runs only the covered jobs.
    var isHolding: Bool = false
    /// The last `requireReservations` that the gate has accepted, and its connection.
    var lastSent: (connection: UInt64, policy: ReservationPolicy)?
    /// The last call of `sendPolicy`.
    var sending: Task<Void, Never>?
    /// The images that are being prepared as volumes, once for each request.
    var volumes: [Digest] = []
    /// The bytes of volumes that were admitted, and that the gate is allocating.
    var admittedBytes: UInt64 = 0
    /// What a plain pull would have downloaded for images that may yet be refused. They count once they stay mounted.
    var uncountedBytes: [Digest: UInt64] = [:]
}

// A mounted image is hydrated only into space that the gate has allocated: docs/operate/storage.md, "Reserved space".
extension SpaceManager {
    /// Limit of the wait for the space of removed files, which is free only when every process has closed them.
    private static let releaseTimeout = Duration.seconds(5)

    /// Mounted images that are not completed because the disk has no room for them, with the bytes that they lack.
    package var tooLarge: [Digest: UInt64] {
        if reservations.waiting.isEmpty { return [:] }
        return hydrator.jobs.filter { reservations.waiting[$0.value] != nil }
            .reduce(into: [:]) { $0[$1.key] = absentBytes(of: $1.key) }
    }

    /// The bytes that were absent when the gate last reported the image.
    func absentBytes(of image: Digest) -> UInt64 {
        (evictor.table.states[image]?.info.blobs ?? []).reduce(0) {
            $0 + $1.rawSize - min($1.rawSize, $1.residentBytes)
        }
    }

    // MARK: - Pulls for containers

    /// Reserves the space of an OCI image's layers, before the gate provides them. Throws `noSpace` if they do not fit.
    package func reserve(forPullOf name: String, _ blobs: [BlobParts]) async throws {
        guard hydrator.settings.enabled, !blobs.isEmpty else { return }
        let size = blobs.reduce(0) { $0 + $1.description.layout.index.rawSize }
        // After an upgrade, the images of running containers come first.
        await reserveForNewJobs()
        let lacking = try await inGate { try await reserve(blobs.map(\.key), of: size, mayEvict: true) }
        if lacking > 0 { throw refusal(of: name, size: size, lacking: lacking) }
    }

    // MARK: - Whole images

    /// Unmounts an image that was just mounted, and throws `noSpace`, unless its space is reserved. If it was read on
    /// demand so far, it is hydrated from now on.
    package func requireReservation(of image: Digest, named name: String) async throws {
        guard evictor.table.isMounted(image) else { return }
        let job = hydrator.jobs[image]
        if hydrator.settings.enabled, job.map(reservations.covered.contains) != true {
            // The opener has evicted already for an image that has a job.
            do { try await reserveRest(of: image, named: name, mayEvict: job == nil) } catch let refusal as ControlError
            {
                await toleratingAbsence("cannot unmount an image") { try await evictor.close(image) }
                throw refusal
            }
        }
        countAccepted(image)
        await endReadingOnDemand([image])
    }

    /// Adds an image's new bytes to the saving. A mount that is refused saves nothing.
    package func countAsPulled(_ bytes: UInt64, for info: GateProtocol.ImageInfo) {
        guard bytes > 0 else { return }
        reservations.uncountedBytes[info.manifest] = bytes
        let mayBeRefused = info.mounted && !info.isPartial || reservations.volumes.contains(info.manifest)
        if !mayBeRefused { countAccepted(info.manifest) }
    }

    func countAccepted(_ image: Digest) {
        dependencies.metrics.plainPullBytes.increment(by: reservations.uncountedBytes.removeValue(forKey: image) ?? 0)
    }

    /// Reserves the space of an image's absent chunks, or throws `noSpace`.
    package func reserveRest(of image: Digest, named name: String, mayEvict: Bool = true) async throws {
        let size = absentBytes(of: image)
        guard size > 0, let keys = evictor.table.states[image]?.keys else { return }
        let lacking = try await evictor.locks.holding(image) { @ImageActor in
            try await inGate { try await reserve(keys, for: image, mayEvict: mayEvict) }
        }
        if lacking > 0 {
            throw refusal(of: name, size: size, lacking: lacking, isVolume: reservations.volumes.contains(image))
        }
    }

    func refusal(of name: String, size: UInt64, lacking: UInt64, isVolume: Bool = false) -> ControlError {
        let floor =
            isVolume && quota.minFreePercent > 0 && lacking != GateProtocol.exceedsDisk
            ? " (a volume must leave quota.minFree, \(quota.minFreePercent)% of the disk)" : ""
        let excess =
            lacking == GateProtocol.exceedsDisk
            ? "more than the disk holds" : "\(lacking >> 20 + 1) MiB more than can be freed\(floor)"
        return ControlError(
            .noSpace, "not enough space for \(size >> 20 + 1) MiB, which is \(excess): \(name) in \(directory)",
            hint: "free up space there, or use a larger disk")
    }

    // MARK: - Hydration

    /// Reserves the space of an image that was mounted. One that does not fit is not hydrated, and stays mounted
    /// unless its request calls `requireReservation`.
    /// - Parameter isRequested: any cache may be evicted for it, even if it did not fit before.
    package func reserve(forHydrationOf image: Digest, isRequested: Bool = false) async {
        await onDemandList.awaitRestore()
        guard let job = hydrator.jobs[image], !reservations.covered.contains(job),
            let keys = evictor.table.states[image]?.keys
        else { return }
        let mayEvict = isRequested || reservations.waiting[job] == nil
        let lacking: UInt64? = await toleratingAbsence("cannot reserve space for an image") {
            try await reserve(keys, for: image, mayEvict: mayEvict)
        }
        guard let lacking, !reservations.covered.contains(job) else { return }
        let isEvictionDue = reservations.waiting[job].map { $0 < .now } ?? false
        if lacking == 0 {
            reservations.covered.insert(job)
            reservations.waiting[job] = nil
        } else if mayEvict || isEvictionDue {
            reservations.waiting[job] = .now + Self.pauseAfterNothing
        }
        holdWaitingJobs()
        if lacking > 0, isEvictionDue {
            await toleratingAbsence("cannot evict images") { try await evictImages(ifThatFrees: lacking) }
        }
    }

    /// Reserves for the images that were mounted without a request to this agent, and tries those again that did not fit.
    package func maintainReservations() async {
        await maintainOnDemand()
        for image in reservations.uncountedBytes.keys where evictor.locks.held[image] == nil {
            if evictor.table.states[image] == nil { reservations.uncountedBytes[image] = nil }
            if evictor.table.isMounted(image), !reservations.volumes.contains(image) { countAccepted(image) }
        }
        let jobs = Set(hydrator.jobs.values)
        reservations.covered.formIntersection(jobs)
        reservations.waiting = reservations.waiting.filter { jobs.contains($0.key) }
        await reserveForJobs { !reservations.covered.contains($0) }
        holdWaitingJobs()
    }

    private func reserveForNewJobs() async {
        await reserveForJobs { !reservations.covered.contains($0) && reservations.waiting[$0] == nil }
    }

    /// Those that lack least come first.
    private func reserveForJobs(where isDue: (UInt64) -> Bool) async {
        let due = hydrator.jobs.filter { isDue($0.value) }.keys.map { (absentBytes(of: $0), $0) }
        for (_, image) in due.sorted(by: <) { await reserve(forHydrationOf: image) }
    }

    private func holdWaitingJobs() {
        guard reservations.isHolding || !reservations.waiting.isEmpty else { return }
        reservations.isHolding = !reservations.waiting.isEmpty
        dependencies.fetchQueue.post(.holdHydration(except: reservations.isHolding ? reservations.covered : nil))
    }

    // MARK: - Allocation

    /// Reserves the space of an image's absent chunks. Returns the bytes that are lacking, or 0.
    private func reserve(_ keys: [ResidencyMap.Key], for image: Digest, mayEvict: Bool) async throws -> UInt64 {
        let size = absentBytes(of: image)
        guard reservations.volumes.contains(image), hydrator.jobs[image].map(reservations.covered.contains) != true
        else { return try await reserve(keys, of: size, mayEvict: mayEvict) }
        return try await admitVolume(of: size, mayEvict: mayEvict) {
            try await reserve(keys, of: size, mayEvict: mayEvict)
        }
    }

    /// Returns the bytes that are lacking, or 0 if the space is reserved.
    /// - Parameter size: at least the bytes that this takes.
    private func reserve(_ keys: [ResidencyMap.Key], of size: UInt64, mayEvict: Bool) async throws -> UInt64 {
        // A refused image stays in the gate. Until that has the policy, chunksnap would take the image without its space.
        await sendPolicy()
        var lacking = try await dependencies.gate.reserve(keys)
        if lacking > 0, lacking != GateProtocol.exceedsDisk, mayEvict, await beginEvicting() {
            defer { isEvicting = false }
            _ = await dropLeftovers()
            lacking = try await dependencies.gate.reserve(keys)
            if lacking > 0, try await evictAnything(lacking) >= lacking {
                lacking = try await awaitRelease { try await dependencies.gate.reserve(keys) }
            }
        }
        // No start waits for the eviction that restores `quota.minFree`.
        if lacking == 0 { Task { await prepare(afterReserving: size) } }
        return lacking
    }

    /// Repeats `measure` after an eviction, until no bytes are lacking.
    func awaitRelease(_ measure: () async throws -> UInt64) async throws -> UInt64 {
        let deadline = ContinuousClock.now + Self.releaseTimeout
        while true {
            try await Task.sleep(for: .milliseconds(50))
            let lacking = try await measure()
            if lacking == 0 || deadline <= .now { return lacking }
        }
    }
}
