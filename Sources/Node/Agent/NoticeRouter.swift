import AgentTelemetry
import ControlAPI
import Eviction
import Fetching
import ImageState
import Images
import Logging
import RegistryClient
import Synchronization
import Telemetry

/// Consumes the notices of the gate client and the fetch engine, which know nothing of images.
struct NoticeRouter: Sendable {
    let images: ImageService
    let status: NodeStatus
    let registry: RegistryClient
    let ports: PortRetainer
    let gateSocket: String

    /// Keeps the images in step with the gate's connections. Notices are handled one after the other.
    func followGate() async throws {
        let metrics: AgentMetrics = images.dependencies.metrics
        for await notice in images.dependencies.gate.notices {
            switch notice {
            case .up(let connection, let gap):
                metrics.gateConnected.set(1)
                metrics.events.note(.gateConnected, gateSocket)
                status.integrityGap.withLock { $0 = gap }
                if gap {
                    metrics.events.note(.integrityGap, "images", "chunkgate stopped while they were mounted")
                    images.dependencies.logger.critical(
                        "chunkgate stopped while images were mounted: see docs/operate/troubleshooting.md")
                }
                await ports.update()
                await images.sync.noteGateUp(connection.number)
            case .down:
                metrics.gateConnected.set(0)
                metrics.events.note(.gateLost, gateSocket)
                await images.sync.noteGateDown()
            case .refused(let error): throw error
            case .image(let connection, let info):
                // This runs outside the loop, since it may have to fetch.
                Task { await images.sync.noteContainerImage(info, connection.number) }
            }
        }
    }

    /// Resolves the fetch engine's notices. Each has its own task, since it may have to wait for the gate or a registry.
    func answerEngine() async {
        let fetchQueue: FetchEventQueue = images.dependencies.fetchQueue
        for await notice in fetchQueue.notices {
            switch notice {
            case .diskFull:
                Task {
                    fetchQueue.post(
                        .evictionEnded(registry.dropTemporaryCopies() ? true : await images.space.makeRoom()))
                }
            case .unattached(let handle): Task { await images.sync.restoreImage(withHandle: handle) }
            case .unregistered(let blob): Task { await images.sync.reopenImages(with: blob) }
            }
        }
    }
}
