import ChunkModel
import Fetching
import OCISpec
import Settings

extension ImageService {
    /// Settings about images that an operator may change while chunkd runs.
    package struct Policy: Sendable {
        private let hydrateAfter: Duration?
        /// Replaces `hydrateAfter` for images of containers.
        let containerDelay: Duration
        /// Whether the chunks that an image's access trace names are fetched once the image is mounted.
        let replaysTraces: Bool
        package let quota: (high: UInt64, low: UInt64)
        var reserve: Reserve
        /// Repositories whose images are fetched as a whole at once.
        private let whole: [RepositoryPattern]
        /// Repositories whose ordinary images containerd always unpacks.
        private let unpacked: [RepositoryPattern]

        package init(_ settings: AgentSettings) {
            hydrateAfter = settings.hydrate.enabled ? settings.hydrate.delay : nil
            containerDelay = settings.hydrate.containerDelay
            replaysTraces = settings.trace.replay
            quota = (settings.quota.highWaterBytes, settings.quota.lowWaterBytes)
            reserve = Reserve(directory: settings.stateDirectory, percent: settings.quota.minFreePercent)
            whole = settings.hydrate.wholeImages
            unpacked = settings.snapshotter.unpackedImages
        }

        /// Time from the mount of an image until the rest of it is fetched. Nil when it is not fetched.
        func hydrateAfter(_ repository: Reference?) -> Duration? {
            if let repository, whole.contains(where: { $0.matches(repository.name) }) { return .zero }
            return hydrateAfter
        }

        /// Whether containerd has to unpack an ordinary image, whatever is known of it.
        func isUnpacked(_ reference: Reference) -> Bool { unpacked.contains { $0.matches(reference.name) } }
    }

    /// Applies another policy. Hydration of mounted images starts or stops now. Quota and reserve are checked with the
    /// next maintenance.
    package func take(_ new: Policy) {
        // A new stateDir needs a restart.
        let directory = policy.reserve.directory
        policy = new
        policy.reserve = Reserve(directory: directory, percent: new.reserve.percent)
        for (digest, state) in states {
            if new.hydrateAfter(state.repository) != nil { hydrate(digest) } else { stopHydration(of: digest) }
        }
    }

    func stopHydration(of digest: Digest) {
        if let id = states[digest]?.hydration { parts.pipeline.post(.stopBulk(id)) }
        states[digest]?.hydration = nil
    }
}
