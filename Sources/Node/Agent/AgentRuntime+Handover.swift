import ChartPrograms
import ImageState
import Images
import Logging

extension AgentRuntime {
    /// The part of the grace period that is kept for notifying the peers and ending their downloads.
    private static let stopTime: Duration = .seconds(5)

    /// Like `stop`, once the holders have what only this node has, or the grace period is nearly over. Until then, the
    /// agent works as usual.
    package func stopAfterHandover() {
        guard let retention: RetentionService = images.retention else { return stop() }
        let logger: Logger = images.dependencies.logger
        // It is a task of its own, since a request to a frozen chunkgate cannot be cancelled.
        let limit = Task {
            try await Task.sleep(for: max(.zero, PodEnvironment().gracePeriod - Self.stopTime))
            logger.warning("the grace period is ending before the holders have all images")
            stop()
        }
        Task {
            await retention.handOver { logger.notice("handing over to the holders", metadata: ["images": "\($0)"]) }
            limit.cancel()
            stop()
        }
    }
}
