import AgentTelemetry
import ChartPrograms
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import Eviction
import ImageState
import Images
import LinuxSystem
import Mirror
import OCISpec
import Telemetry

/// Supplies this node's status to the cluster view, and answers requests for that view. Thread-safe.
struct ClusterStatus: Sendable {
    private static let sampleInterval: Duration = .seconds(2)
    /// If the gate or the disk hangs, the node reports that instead of missing the survey's deadline.
    private static let statusTimeout: Duration = .seconds(2)
    private static let maxImages: Int = 256

    private let status: NodeStatus
    private let surveyor: Surveyor

    init(_ status: NodeStatus, images: ImageService, stateDirectory: String) {
        self.status = status
        let flights: SingleFlight<Bool, LocalStatus> = SingleFlight()
        let collect: @Sendable () async -> LocalStatus = {
            let free: UInt64 = await images.dependencies.disk.run {
                (try? FileSystemSpace(at: stateDirectory + "/agent"))?.free ?? 0
            }
            // Read first, so that an entry is never ready while its image appears incomplete.
            let preheat: PreheatReport = images.preheat.report
            var stat: StatReply = await status.stat(preheat: preheat)
            for (number, image) in stat.images.enumerated() {
                stat.images[number].references += image.offeredReferences ?? []
            }
            var local = LocalStatus(
                stat: stat, preheat: preheat.images, freeBytes: free,
                plainPullBytes: images.dependencies.metrics.plainPullBytes.value,
                installerReason: status.pod.installation?.reason ?? "")
            local.mirrored = status.soleMirror?.identities
            if let summary: RetentionSummary = await images.retention?.summary() {
                local.budget = RetentionBudget(summary)
                local.retention = summary.images.mapValues { ImageRetention($0) }
            }
            return local
        }
        surveyor = Surveyor(cluster: images.dependencies.cluster, registry: images.dependencies.registry) {
            if let local = try? await flights.begin(true, collect).flight.wait(atMost: Self.statusTimeout) {
                return local
            }
            let preheat: PreheatReport = images.preheat.report
            return LocalStatus(
                stat: status.fallback(preheat: preheat), preheat: preheat.images, freeBytes: 0,
                plainPullBytes: images.dependencies.metrics.plainPullBytes.value,
                installerReason: status.pod.installation?.reason ?? "")
        }
    }

    func survey(_ request: ClusterRequest) async throws -> ClusterReply {
        let images: [String] = request.images ?? []
        guard images.count <= Self.maxImages else {
            throw ControlError(.invalidRequest, "images: \(images.count) entries, limit \(Self.maxImages)")
        }
        return try await surveyor.survey(
            images: try images.map { DigestPrefix($0) == nil ? ImageResolver.canonical(try Reference($0)) : $0 })
    }

    /// Samples the download counters and the state of retention, and stores the saving, until it is cancelled.
    func recordHistory() async {
        let (saving, disk) = (status.saving, status.images.dependencies.disk)
        while (try? await Task.sleep(for: Self.sampleInterval)) != nil {
            surveyor.record(status.downloads)
            if saving.isDue() { await disk.run { saving.write() } }
            let summary: RetentionSummary? = await status.images.retention?.summary()
            status.images.dependencies.metrics.retention.set(
                summary.map { RetentionBudget($0) }, images: summary?.images.values.map { ImageRetention($0) } ?? [])
        }
        await disk.run { saving.write() }
    }
}
