import AgentTelemetry
import ChunkModel
import Concurrency
import ControlAPI
import Fetching
import Glibc
import LinuxSystem
import Logging
import Telemetry

/// Keeps part of the file system free for other programs: databases, logs, containers.
extension ImageService {
    /// The part of a file system to keep free.
    struct Reserve: Sendable {
        let directory: String
        /// 0 keeps nothing free.
        let percent: Int

        /// Bytes to free, or nil when enough is free. One percent of the disk is added, so that images are not removed
        /// at every check.
        func missing(in space: FileSystemSpace) -> UInt64? {
            let hundredth = space.total / 100
            let wanted = hundredth * UInt64(percent)
            return space.free < wanted ? wanted + hundredth - space.free : nil
        }
    }

    /// Time until the next attempt after one that freed nothing.
    private static let pauseAfterNothing = Duration.seconds(30)

    /// Removes unused images while too little space is free. Images in use stay and can be read, which may take more
    /// space until chunkgate refuses to write. When no image can be removed, `rationSpace` limits hydration.
    func keepFree() async {
        guard ContinuousClock.now >= nextSpaceCheck, var space = await space() else { return }
        isWriteRefused = false
        if policy.reserve.missing(in: space) != nil, await dropLeftovers() {
            guard let now = await self.space() else { return }
            space = now
        }
        guard let missing = policy.reserve.missing(in: space) else { return setSpaceShort(nil) }
        do {
            if try await !collect(.free(missing), dryRun: false).isEmpty { return setSpaceShort(nil) }
            setSpaceShort("all cached images are in use, pinned, or were used in the last two minutes")
        } catch { setSpaceShort("\(error)") }
    }

    /// While space is short, lets only those mounted images be completed that fit. A plain pull would have written them
    /// too, and an incomplete image depends on a registry that may delete it.
    func rationSpace() async {
        guard isSpaceShort else { return tooLarge = [:] }
        guard let space: FileSystemSpace = await space(), let images = try? await parts.gate.list(), isSpaceShort else {
            return
        }
        let hydrating: [GateProtocol.ImageInfo] = images.filter { states[$0.manifest]?.hydration != nil }
        tooLarge = SpaceRation.tooLarge(hydrating, room: isWriteRefused ? 0 : SpaceRation.room(in: space))
        let fitting: [GateProtocol.ImageInfo] = hydrating.filter { tooLarge[$0.manifest] == nil }
        parts.pipeline.post(.holdHydration(except: Set(fitting.compactMap { states[$0.manifest]?.hydration })))
    }

    /// Removes pieces and layers that pulls have left. Returns whether there were any.
    private func dropLeftovers() async -> Bool {
        let hadPieces = parts.exchange?.dropUnused() == true
        return await removeSpareLayers() > 0 || hadPieces
    }

    private func space() async -> FileSystemSpace? {
        try? await parts.disk.run { [directory = policy.reserve.directory] () throws(SystemError) in
            try FileSystemSpace(at: directory)
        }
    }

    /// Makes room after a write did not fit. Returns whether something was removed.
    package func makeRoom() async -> Bool {
        // It may be too little.
        let isDropped = await dropLeftovers()
        do {
            if try await !collect(.bytes(Self.roomStep), dryRun: false).isEmpty || isDropped { return true }
            setSpaceShort("a write did not fit, and all cached images are in use or pinned")
        } catch { setSpaceShort("a write did not fit: \(error)") }
        isWriteRefused = true
        await rationSpace()
        return isDropped
    }

    /// Notes the reason why no image could be removed although space is short, or nil when there is enough. Each change
    /// is logged once.
    private func setSpaceShort(_ reason: String?) {
        let isShort = reason != nil
        if isShort { nextSpaceCheck = .now + Self.pauseAfterNothing }
        guard isShort != isSpaceShort else { return }
        isSpaceShort = isShort
        parts.metrics.diskShort.set(isShort ? 1 : 0)
        if !isShort { parts.pipeline.post(.holdHydration(except: nil)) }
        guard let reason else { return parts.logger.info("there is enough space on the disk again") }
        parts.logger.error(
            "the disk is full or nearly so, and no image can be removed: cached chunks can be read, and only images that fit are hydrated",
            metadata: [
                "directory": "\(policy.reserve.directory)", "minFree": "\(policy.reserve.percent) %",
                "reason": "\(reason)",
                "advice": "free space there, use a larger disk, or lower quota.minFree",
            ])
    }

    /// Protects an image from collections while `body` runs.
    package func holding<Value: Sendable>(
        _ digest: Digest, _ body: @Sendable () async throws -> Value
    ) async rethrows -> Value {
        held[digest, default: 0] += 1
        defer { held[digest] = held[digest].flatMap { $0 > 1 ? $0 - 1 : nil } }
        return try await body()
    }

    /// How long an image waits for a gate that is being replaced, and how often it is tried. A gate that goes away
    /// again and again is broken.
    private static let gatePatience = Duration.seconds(10)
    static let gateTries = 3

    /// Has the gate do something. If the disk is full, this removes unused images and tries again. If the gate is
    /// replaced meanwhile, it asks the new one.
    func inGate<Value>(_ body: () async throws -> Value) async throws -> Value {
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
        return await parts.gate.isBack(within: Self.gatePatience)
    }
}
