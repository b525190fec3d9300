import AgentTelemetry
import Catalogue
import ChunkCore
import Concurrency
import FetchScheduling
import Fetching
import ImageState
import LinuxSystem
import OCISpec

/// Downloads what a container is about to read, for as long as `StartWait` keeps its pull waiting. chunksnap repeats
/// its request meanwhile.
@ImageActor
package final class StartWaits {
    private typealias Flight = SingleFlight<Digest, StartWait.Verdict>.Flight
    private typealias Round = SingleFlight<Digest, BulkJob.Outcome>.Flight
    /// A part of what the start reads, and the position of its blob.
    private typealias Demand = (chunks: StartDemand, blob: Int)

    /// The time in which a fast source shows. Progress is watched closely then, and a request is held open.
    private static let promptTime: Duration = .seconds(1)
    private static let intervals: (prompt: Duration, later: Duration) = (.milliseconds(10), .milliseconds(250))
    private static let pauseAfterFailure: Duration = .seconds(1)
    /// A source that has kept a pull waiting for this long is slow. A wrong guess at what the start reads would then cost
    /// the program too much time, so it is assumed to read everything.
    private static let guessTime: Duration = .seconds(6)

    private let dependencies: ImageDependencies
    private let table: ImageTable
    private let resolver: ImageResolver
    private let hydrator: Hydrator
    private let replayer: TraceReplayer
    /// Whether the disk has room for all of an image.
    private let fits: @ImageActor (Digest) -> Bool
    /// The downloads end when chunksnap stops asking, since the pull was then canceled.
    private let flights: SingleFlight<Digest, StartWait.Verdict> = SingleFlight(idleTimeout: .seconds(5))
    /// The latest wait of each image, also if it has ended.
    private var waits: [Digest: (flight: Flight, began: ContinuousClock.Instant)] = [:]

    package nonisolated init(
        _ dependencies: ImageDependencies, _ table: ImageTable, _ resolver: ImageResolver, _ hydrator: Hydrator,
        _ replayer: TraceReplayer, fits: @escaping @ImageActor (Digest) -> Bool
    ) {
        (self.dependencies, self.table, self.resolver) = (dependencies, table, resolver)
        (self.hydrator, self.replayer) = (hydrator, replayer)
        self.fits = fits
    }

    /// Begins to measure the sources of an image that was just opened, while containerd still mounts its layers.
    package func begin(_ manifest: ResolvedManifest) async {
        // This starts the time in which chunksnap has to ask.
        _ = try? await start(manifest, isUndisturbed: true).wait(atMost: .zero)
    }

    package func verdict(on image: Digest) async throws -> StartWait.Verdict {
        guard table.states[image] != nil else { return .proceed }
        if waits[image] == nil {
            // The pull is a retry, or has found the image in chunkgate.
            start(try await resolver.storedManifest(image), isUndisturbed: await dependencies.fetchQueue.isIdle())
        }
        guard let (flight, began) = waits[image] else { return .wait }
        let verdict: StartWait.Verdict =
            try await flight.wait(atMost: max(.zero, began + Self.promptTime - .now)) ?? .wait
        if verdict == .fail, waits[image]?.flight === flight { waits[image] = nil }
        dependencies.metrics.pulls.noteDelay(of: image, isOver: verdict == .proceed)
        return verdict
    }

    @discardableResult
    private func start(_ manifest: ResolvedManifest, isUndisturbed: Bool) -> Flight {
        let (image, layers): (Digest, [Digest]) = (manifest.digest, manifest.allLayers.map(\.diffID))
        let (flight, isNew) = flights.begin(image) { await self.run(image, layers, isUndisturbed: isUndisturbed) }
        if waits.count > 2 * table.states.keys.count { waits = waits.filter { table.states[$0.key] != nil } }
        if isNew { waits[image] = (flight, .now) }
        return flight
    }

    /// - Parameter layers: all of the image's, also those that came with other images.
    private func run(_ image: Digest, _ layers: [Digest], isUndisturbed: Bool) async -> StartWait.Verdict {
        let queue: FetchEventQueue = dependencies.fetchQueue
        let names: Set<Digest> = Set(layers + (table.states[image]?.names ?? []))
        let keys: [BlobKey] = await queue.incompleteLayers().filter { names.contains($0.blob) }
        var blobs: [BlobProgress] = await queue.progress(of: keys)
        let began: ContinuousClock.Instant = .now
        var hasTrace: Bool = replayer.tracedChunks[image] != nil
        var isSlow = false
        var demands = demands(of: image, blobs, isSlow: false)
        var wait = StartWait(Self.needs(demands, blobs), isUndisturbed: isUndisturbed, now: .zero)
        var (round, bytes, isLate): (Round?, [Double], Bool) = (nil, [], false)
        defer { round?.cancel() }
        while wait.verdict == .wait, table.states[image] != nil {
            if round == nil { bytes = wait.beginRound() }
            if !isLate, ContinuousClock.now - began >= Self.promptTime {
                // The same round goes on at a higher rank, since other tenants' slow downloads may have all slots.
                isLate = true
                round.take()?.cancel()
            }
            let current: Round = round ?? fetch(bytes, of: image, demands, blobs, isLate: isLate)
            round = current
            let outcome: BulkJob.Outcome?
            do {
                try Task.checkCancellation()
                outcome = try await current.wait(
                    atMost: .now - began < Self.promptTime ? Self.intervals.prompt : Self.intervals.later)
                if let outcome, outcome.failed > 0 || outcome.filled == 0 {
                    try await Task.sleep(for: outcome.failed > 0 ? Self.pauseAfterFailure : Self.intervals.prompt)
                }
            } catch {
                waits[image] = nil
                return .wait
            }
            // While chunkgate is being replaced, the last known state counts.
            let found: [BlobProgress] = await queue.progress(of: keys)
            blobs = blobs.map { old in found.first { $0.key == old.key } ?? old }
            let isTraced = replayer.tracedChunks[image] != nil
            let isTooLate = ContinuousClock.now - began >= Self.guessTime
            if isTraced && !hasTrace || isTooLate && !isSlow {
                (hasTrace, isSlow) = (isTraced, isTooLate)
                demands = self.demands(of: image, blobs, isSlow: isSlow)
                wait = StartWait(
                    Self.needs(demands, blobs), isUndisturbed: isUndisturbed && !isSlow, now: .now - began)
                round.take()?.cancel()
                continue
            }
            wait.observe(Self.needs(demands, blobs), now: .now - began)
            guard let outcome else { continue }
            wait.endRound(hasFailed: outcome.failed > 0)
            round = nil
        }
        return wait.verdict == .fail ? .fail : .proceed
    }

    private func demands(of image: Digest, _ blobs: [BlobProgress], isSlow: Bool) -> [Demand] {
        // Nodes that pull together sample the same chunks, so that the registry sends them once. A later node takes
        // others, or the earlier samples would make its peers look like a fast source of everything.
        let position: Double = ((WallClock.seconds / 10).rounded(.down) * 0.618).truncatingRemainder(dividingBy: 1)
        // Without hydration, the node downloads nothing on a guess.
        let guesses = hydrator.hydrates(image) && fits(image)
        let trace = replayer.tracedChunks[image]
        return blobs.indices.flatMap { number -> [Demand] in
            let (layout, traced) = (blobs[number].layout, trace?.runs[blobs[number].key])
            if let traced, trace?.isLearned == true, guesses {
                return StartDemand.parts(of: layout, learned: traced, position: position).map { ($0, number) }
            }
            let unknown: [Range<Int>]? = !guesses ? [] : isSlow ? [0..<layout.index.count] : nil
            return [(StartDemand(layout, traced: traced ?? unknown, position: position), number)]
        }
    }

    private static func needs(_ demands: [Demand], _ blobs: [BlobProgress]) -> [StartWait.Need] {
        demands.map { $0.chunks.need(isResident: blobs[$0.blob].isResident) }
    }

    private func fetch(
        _ bytes: [Double], of image: Digest, _ demands: [Demand], _ blobs: [BlobProgress], isLate: Bool
    ) -> Round {
        let portions: [FetchEventQueue.Portion] = zip(demands, bytes).flatMap { demand, bytes in
            demand.chunks.next(bytes: bytes, isResident: blobs[demand.blob].isResident)
                .map { FetchEventQueue.Portion(blobs[demand.blob].key, $0) }
        }
        return SingleFlight<Digest, BulkJob.Outcome>().begin(image) { [queue = dependencies.fetchQueue] in
            await queue.fetchForStart(portions, isLate: isLate)
        }.flight
    }
}
