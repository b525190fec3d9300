import ChunkCore
import Concurrency
import ControlAPI
import Eviction
import FetchScheduling
import ImageState
import Images
import LinuxSystem
import Logging

/// Keeps the image of one preheat entry retained, and follows its tag. One holder does this for the whole cluster.
actor RetainedEntry {
    /// Time between two requests, each of which counts as a use of the image.
    private static let renewalInterval: Duration = .seconds(300)
    /// After this time, an attempt that waits for the index or the holders fails. The next one checks the tag again.
    private static let waitLimit: Duration = .seconds(900)
    /// Least time between two downloads of one image, since a list that exceeds the budgets evicts its own images.
    private static let downloadInterval: Duration = .seconds(3600)

    nonisolated let job: Monitor<PreheatJob>
    private let item: PreheatSelection.Item
    private let retainer: Retainer
    /// Shared by all entries.
    private let downloads: KeyedSemaphore
    private let started: ContinuousClock.Instant = .now
    private var lastDownload: (image: Digest, time: Duration)?

    private var now: Duration { ContinuousClock.now - started }
    private nonisolated var images: ImageService { retainer.prefetcher.images }

    init(_ item: PreheatSelection.Item, _ retainer: Retainer, downloads: KeyedSemaphore) {
        self.item = item
        self.retainer = retainer
        self.downloads = downloads
        job = Monitor(PreheatJob(item.name))
    }

    /// Runs until the task is cancelled.
    /// - Parameter refresh: returns the current `preheat.refresh`.
    func run(refresh: @Sendable () async -> Duration) async {
        var nextRenewal: Duration = Self.renewalInterval
        repeat {
            let interval: Duration = item.canMove ? await refresh() : .zero
            let isDue: Bool = job.withLock { $0 }.isDue(now: now, refresh: interval)
            let status: PreheatStatus = job.withLock { $0.status }
            if isDue {
                await attempt(ready: status.state == .ready ? status.manifestDigest : nil)
            } else if now >= nextRenewal, status.state == .ready, let image = status.manifestDigest {
                nextRenewal = now + Self.renewalInterval
                await images.retention?.request(image)
                if await !hasCopy(image) { job.withLock { $0 = PreheatJob(item.name) } }
            }
        } while (try? await Task.sleep(for: .seconds(1))) != nil
    }

    private func hasCopy(_ image: Digest) async -> Bool { await images.retention?.progress(of: image).copies ?? 0 > 0 }

    private func attempt(ready: Digest?) async {
        do {
            try await images.sync.waitUntilReadyToPull()
            if let ready, try await images.resolver.resolves(item.image, to: ready) {
                return job.withLock { $0.complete(ready, bytes: $0.status.totalBytes, checked: now) }
            }
            try await retain()
        } catch {
            if Task.isCancelled { return }
            let failure: String = ControlError.from(error).description
            images.dependencies.logger.warning(
                "cannot retain an image of the preheat list",
                metadata: ["reference": "\(item.name)", "error": "\(failure)"])
            job.withLock { $0.fail(failure, now: now, unixSeconds: WallClock.seconds, jitter: .random(in: 0..<1)) }
        }
    }

    private func retain() async throws {
        let name: String = item.name
        let progress: ControlCall.Progress = { [job] report in job.withLock { $0.note(report) } }
        let service: RetentionService = try await retainer.service(for: name, progress: progress)
        let manifest: ResolvedManifest = try await images.resolver.resolve(name, for: nil).manifest
        let image: Digest = manifest.digest
        job.withLock { $0.begin(image) }
        // After a restart, or when the entry passes to another holder, the cluster has the image already.
        // This node learns that only from the other holders' first answers.
        let answered: Duration = now + RetentionWait.timeout
        while now < answered, await !hasCopy(image) { try await Task.sleep(for: .seconds(1)) }
        let isRecent: Bool = lastDownload.map { $0.image == image && now < $0.time + Self.downloadInterval } ?? false
        if !isRecent, await !hasCopy(image) {
            try await download(manifest, progress: progress)
            lastDownload = (image, now)
        }
        let late = ControlError(.deadline, "\(name) is not retained yet", hint: "see chunkctl images --cluster")
        let state: RetentionProgress = try await withTimeout(Self.waitLimit, throwing: late) { [retainer] in
            try await retainer.handOver(image, named: name, to: service, progress: progress)
        }
        job.withLock { $0.complete(image, bytes: state.totalBytes, checked: now) }
    }

    private nonisolated func download(_ manifest: ResolvedManifest, progress: @escaping ControlCall.Progress)
        async throws
    {
        let checkRoom: PullRequest.RoomCheck = { [images] in
            if $0 > 0 { try await images.space.makeRoom(forOptional: $0) }
        }
        var optional: ResolvedManifest = manifest
        optional.request.priority = .preheat
        optional.request.checkRoom = checkRoom
        _ = try await downloads.run("") {
            try await retainer.prefetcher.fetch(
                optional, name: item.name, requestedAs: item.name, admit: checkRoom, progress: progress)
        }
    }
}
