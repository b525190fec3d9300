import ChunkCore
import ControlAPI
import ImageState
import Images
import LinuxSystem
import OCISpec
import Settings

/// Has the cluster download, index and retain an image on request: docs/use/retention.md. Thread-safe.
final class Retainer: Sendable {
    private static let pollInterval: Duration = .milliseconds(500)

    let prefetcher: Prefetcher
    private let hasIndexer: Bool
    private let unshared: [RepositoryPattern]

    init(_ prefetcher: Prefetcher, _ settings: AgentSettings) {
        self.prefetcher = prefetcher
        hasIndexer = settings.indexer.address != nil
        unshared = settings.cluster.unsharedImages
    }

    func retain(_ request: RetainRequest, progress: @escaping ControlCall.Progress) async throws -> RetainReply {
        let start = Monotonic.now
        try await prefetcher.images.sync.waitUntilSynced()
        let service: RetentionService = try await service(for: request.reference, progress: progress)
        // This also offers the image to the indexer.
        let download: PrefetchReply = try await prefetcher.prefetch(
            PrefetchRequest(reference: request.reference, hub: request.hub, s3: request.s3), progress: progress)
        let image: Digest = download.manifestDigest
        let state: RetentionProgress
        if request.wait == true {
            state = try await handOver(image, named: request.reference, to: service, progress: progress)
        } else {
            await service.request(image)
            state = await service.progress(of: image)
        }
        return RetainReply(download: download, retention: ImageRetention(state), seconds: start.secondsElapsed)
    }

    /// Throws if a download would be in vain.
    func service(for reference: String, progress: ControlCall.Progress) async throws -> RetentionService {
        guard let service: RetentionService = prefetcher.images.retention else {
            throw ControlError(
                .conflict, "cannot retain \(reference): this node is not in a cluster",
                hint: "to keep an image on this node, use chunkctl prefetch and chunkctl pin")
        }
        var wait = RetentionWait(for: reference, hasIndexer: hasIndexer)
        let start: ContinuousClock.Instant = .now
        if let name = (try? Reference(reference))?.name, unshared.contains(where: { $0.matches(name) }) {
            try wait.check(.unshared, now: .zero)
        }
        while await service.summary() == nil {
            try wait.check(.noHolders, now: .now - start)
            progress(ProgressReport(RetentionWait.phase(.noHolders)))
            try await Task.sleep(for: Self.pollInterval)
        }
        return service
    }

    /// Asks the holders to keep an open image, and protects it on this node until they have all copies.
    func handOver(
        _ image: Digest, named reference: String, to service: RetentionService, progress: @escaping ControlCall.Progress
    ) async throws -> RetentionProgress {
        try await prefetcher.images.locks.holding(image) { [hasIndexer] in
            await service.request(image)
            var wait = RetentionWait(for: reference, hasIndexer: hasIndexer)
            let start: ContinuousClock.Instant = .now
            while true {
                let state: RetentionProgress = await service.progress(of: image)
                guard let reason = state.obstacle else { return state }
                wait.areHoldersCertified = await service.areHoldersCertified
                try wait.check(reason, now: .now - start)
                progress(ProgressReport(RetentionWait.phase(reason), done: state.doneBytes, of: state.totalBytes))
                try await Task.sleep(for: Self.pollInterval)
            }
        }
    }
}

extension RetentionProgress {
    /// Unlike `reason`, it is not nil while an absent holder has a copy.
    fileprivate var obstacle: Reason? { reason ?? (copies < wantedCopies ? .copying : nil) }
}

extension ImageRetention {
    init(_ progress: RetentionProgress) {
        self.init(
            copies: progress.copies, wantedCopies: progress.wantedCopies, retainedBytes: progress.doneBytes,
            reason: progress.obstacle?.rawValue)
    }
}

extension RetentionBudget {
    init(_ summary: RetentionSummary) { self.init(budgetBytes: summary.budgetBytes, usedBytes: summary.usedBytes) }
}
