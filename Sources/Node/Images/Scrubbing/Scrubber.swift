import AgentTelemetry
import ChunkCore
import Concurrency
import ControlAPI
import Fetching
import Glibc
import ImageState
import LinuxSystem
import Logging
import Settings

/// Hashes all chunks on disk, slowly and repeatedly, so that damage is found and repaired before a reader meets it.
///
/// chunkgate hashes the chunks, and makes damaged ones absent. The scrubber decides which chunks are hashed and when,
/// and has damaged ones fetched again.
package actor Scrubber {
    /// The progress of passes. Times are Unix times in seconds.
    struct Progress: Codable, Equatable, Sendable {
        /// Start of the last pass; nil before the first.
        var begun: Double?
        /// Nil when no pass is under way.
        var cursor: ScrubCursor?
        /// Counts of the pass under way, or of the last one.
        var bytes: UInt64 = 0
        var damaged: UInt64 = 0
        var repaired: UInt64 = 0
        /// End of the last pass that was completed.
        var ended: Double?

        enum CodingKeys: String, CodingKey {
            case begun
            case cursor = "place"
            case bytes, damaged, repaired, ended
        }
    }

    /// Pause between checks whether there is something to do.
    private static let idlePause = Duration.seconds(5)
    /// Pause while readers wait, since they need the disk.
    private static let readersPause = Duration.seconds(1)
    /// Pause after damage, because chunkgate has dropped the page cache of the whole machine for it.
    private static let damagePause = Duration.seconds(10)
    /// How often the place is written. Chunks that were hashed since are hashed again after a restart.
    private static let savingInterval = Duration.seconds(60)
    private static let maxFile = 4096

    private let settings: AgentSettings.Scrub
    /// The file that keeps the progress over restarts.
    private let file: String
    private let dependencies: ImageDependencies
    private let images: GateSync
    private var progress = Progress()
    private var saved = ContinuousClock.now
    /// Images of the gate, and the connection that named them. Nil when the gate must be asked again.
    private var known: (connection: UInt64, images: [GateProtocol.ImageInfo])?
    /// The time before which the list is not requested again for a new image. A long list costs more.
    private var knownUntil: ContinuousClock.Instant = .now

    package init(_ settings: AgentSettings.Scrub, file: String, _ dependencies: ImageDependencies, images: GateSync) {
        (self.settings, self.file, self.dependencies, self.images) = (settings, file, dependencies, images)
    }

    /// Runs until the task is cancelled.
    package func run() async {
        let bytes = await dependencies.disk.run { [file] in
            tolerating("cannot read the scrub position", mayBeMissing: true) {
                try File(path: file, flags: O_RDONLY).contents(limit: Self.maxFile)
            }
        }
        progress =
            bytes.flatMap { bytes in
                tolerating("the scrub position is damaged") {
                    try ControlJSON.decode(Progress.self, from: bytes, what: file)
                }
            } ?? Progress()
        while !Task.isCancelled { try? await Task.sleep(for: await step()) }
        await save()
    }

    /// Part of `chunkctl stat`.
    package var stat: ScrubStat {
        ScrubStat(
            isRunning: progress.cursor != nil, checkedBytes: progress.bytes, damagedChunks: progress.damaged,
            repairedChunks: progress.repaired,
            lastPassSecondsAgo: progress.ended.map { max(0, WallClock.seconds - $0) })
    }

    /// Sends at most one request to hash chunks. Returns how long to wait before the next step.
    private func step() async -> Duration {
        guard let connection = dependencies.gate.current?.number else {
            // A new node's first pass should find it empty, and not hash its first image during the download.
            return progress.begun == nil ? .milliseconds(100) : Self.idlePause
        }
        if progress.cursor == nil {
            guard isDue else { return min(Self.idlePause, settings.interval) }
            progress = Progress(begun: WallClock.seconds, cursor: ScrubCursor(), ended: progress.ended)
        }
        do throws(AgentError) {
            guard try await dependencies.gate.counters()[.blockedReaders] ?? 0 == 0 else { return Self.readersPause }
            if known?.connection != connection {
                let images: [GateProtocol.ImageInfo] = try await dependencies.gate.list()
                (known, knownUntil) = ((connection, images), .now + .milliseconds(50) * max(0, images.count - 16))
            }
            guard let target = progress.cursor?.target(in: known?.images ?? []) else { return await endPass() }
            // With each new image the list is requested again, so that images added since are hashed too.
            if target.cursor.chunk == 0, target.cursor.image != progress.cursor?.image, .now >= knownUntil {
                known = nil
            }
            let pause = try await check(target)
            if ContinuousClock.now - saved >= Self.savingInterval { await save() }
            return pause
        } catch {
            // The image was removed, or the gate is away.
            known = nil
            return Self.idlePause
        }
    }

    /// Whether a new pass is due. If the clock went back, it is due at once, since it might otherwise be delayed by
    /// years.
    private var isDue: Bool {
        guard let begun = progress.begun else { return true }
        let age = WallClock.seconds - begun
        return age < 0 || age >= settings.interval / .seconds(1)
    }

    private func check(_ target: ScrubCursor.Target) async throws(AgentError) -> Duration {
        let start = ContinuousClock.now
        let mean = max(1, target.blob.rawSize / UInt64(target.blob.chunkCount))
        let rate = settings.rateBytesPerSecond
        // One request covers at most one second's worth of bytes, since the gate mounts nothing meanwhile.
        let count = min(
            GateProtocol.maxVerifyChunks, Int(target.blob.chunkCount) - target.cursor.chunk,
            rate.map { max(1, Int(clamping: $0 / mean)) } ?? .max)
        let result = try await dependencies.gate.verify(target.blob.handle, first: target.cursor.chunk, count: count)
        var next = target.cursor
        next.chunk += max(1, result.checked + result.absent)
        progress.cursor = next
        let bytes = UInt64(result.checked) * mean
        progress.bytes += bytes
        if !result.bad.isEmpty {
            await replace(result.bad, of: target)
            return Self.damagePause
        }
        guard let rate else { return .zero }
        return max(.zero, .seconds(Double(bytes) / Double(rate)) - (ContinuousClock.now - start))
    }

    private func replace(_ chunks: [Int], of target: ScrubCursor.Target) async {
        progress.damaged += UInt64(chunks.count)
        var problem = ""
        do {
            let repaired = try await images.refetch(chunks, blob: target.cursor.blob, of: target.manifest)
            progress.repaired += UInt64(repaired.count)
            if repaired.count < chunks.count { problem = "\(chunks.count - repaired.count) chunks are still absent" }
        } catch { problem = "\(error)" }
        dependencies.logger.error(
            "the disk returned corrupt data: damaged chunks are fetched again",
            metadata: [
                "manifest": "\(target.manifest)", "blob": "\(target.blob.digest)", "chunks": "\(chunks)",
                "problem": "\(problem)",
            ])
    }

    private func endPass() async -> Duration {
        let now = WallClock.seconds
        dependencies.logger.info(
            "scrub pass finished",
            metadata: [
                "bytes": "\(progress.bytes)", "damagedChunks": "\(progress.damaged)",
                "repairedChunks": "\(progress.repaired)", "seconds": "\(Int(now - (progress.begun ?? now)))",
            ])
        progress.cursor = nil
        progress.ended = now
        known = nil
        await save()
        return .zero
    }

    /// Saves the progress. If this fails, a pass may start again from its beginning after a restart.
    private func save() async {
        saved = .now
        await dependencies.disk.run { [file, progress] in
            _ = tolerating("cannot save the scrub position") {
                try Directory.replaceFile(file, ControlJSON.encode(progress))
            }
        }
    }
}
