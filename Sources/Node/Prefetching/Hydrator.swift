import ChunkCore
import Fetching
import ImageState
import OCISpec
import Settings

/// Starts and stops the background fetch of the rest of each mounted image.
@ImageActor
package final class Hydrator {
    private static let maxRequestedForContainers: Int = 256

    private let fetchQueue: FetchEventQueue
    private let table: ImageTable
    /// A change starts or stops the hydration of mounted images at once.
    package var settings: AgentSettings.Hydrate {
        didSet {
            for (digest, state) in table.states {
                if delay(state) != nil { start(digest) } else { stop(digest) }
            }
        }
    }
    /// The fetch engine's job for each image.
    package private(set) var jobs: [Digest: UInt64] = [:]
    /// The images that were last requested for containers.
    package private(set) var requestedForContainers: [Digest] = []
    /// The images whose mounts have all asked to be read on demand. `SpaceManager` decides on them.
    package var onDemand: Set<Digest> = []

    package nonisolated init(_ fetchQueue: FetchEventQueue, _ table: ImageTable, _ settings: AgentSettings.Hydrate) {
        (self.fetchQueue, self.table) = (fetchQueue, table)
        self.settings = settings
    }

    /// Time from the mount of an image until the rest of it is fetched. Nil when it is not fetched.
    private func delay(_ state: ImageTable.State) -> Duration? {
        if onDemand.contains(state.info.manifest) { return nil }
        if state.leansOnPeers { return .zero }
        if let repository = state.repository, settings.wholeImages.contains(where: { $0.matches(repository.name) }) {
            return .zero
        }
        return settings.enabled ? settings.delay : nil
    }

    /// Whether the settings have the rest of this image fetched.
    func hydrates(_ digest: Digest) -> Bool { table.states[digest].flatMap(delay) != nil }

    /// Starts to fetch the rest of a mounted image, unless that is under way or the image is complete.
    package func start(_ digest: Digest) {
        // A pull that containerd has not finished may have been canceled.
        guard case .served(let role) = table.status(of: digest), role.isMounted, role != .pulling,
            let state = table.states[digest], let delay = delay(state), jobs[digest] == nil,
            state.info.blobs.contains(where: { !$0.fullyCached && $0.residentCount < $0.chunkCount })
        else { return }
        let job = fetchQueue.hydrate(state.keys, after: delay)
        jobs[digest] = job
        // Only containers use partial images. After a restart, the delay lets the agent find its peers.
        if state.info.isPartial { fetchQueue.post(.hasten(job, delay, exposed: delay)) }
    }

    package func stop(_ digest: Digest) {
        if let job: UInt64 = jobs.removeValue(forKey: digest) { fetchQueue.post(.stopBulk(job)) }
    }

    /// Brings the hydration of an image forward, since a container depends on its sources until it is complete. Until
    /// that container has started, optional work yields to it. Layers that no peer has are not optional.
    package func hasten(_ digest: Digest) {
        fetchQueue.optionalWork.noteAwaitedWork()
        guard let job = jobs[digest] else { return }
        let exposed = settings.isDelayAutomatic ? .zero : settings.delay
        fetchQueue.post(.hasten(job, settings.containerDelay, exposed: exposed))
    }

    package func noteRequestedForContainers(_ digest: Digest) {
        fetchQueue.optionalWork.noteAwaitedWork()
        requestedForContainers =
            requestedForContainers.filter { $0 != digest }.suffix(Self.maxRequestedForContainers) + [digest]
    }
}
