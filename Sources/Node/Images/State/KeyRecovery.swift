import ChunkCore
import Cluster
import Fetching
import ImageState
import LayerPulls
import LinuxSystem
import OCISpec

/// Derives the keys of the private images that have only a provisional one: an earlier release has stored them, or their
/// samples could not be read.
@ImageActor
final class KeyRecovery {
    private static let backoff = Backoff(first: .seconds(15), limit: .seconds(3600), jitter: 0.2)

    private let opener: ImageOpener
    /// By repository, since the usual cause is a lack of credentials.
    private var failures: [String: (count: Int, last: ContinuousClock.Instant, next: ContinuousClock.Instant)] = [:]
    private var isRunning: Bool = false

    nonisolated init(_ opener: ImageOpener) { self.opener = opener }

    /// Begins the attempts that are due. A pull from a repository may have brought credentials for it.
    /// - Parameter holder: the images that it has on a member's word must not get the node's credentials.
    func maintain(_ holder: Holder?) {
        guard !isRunning, let all: [String: [Digest]] = opener.dependencies.cluster?.images.provisional else { return }
        let lacking: [String: [Digest]] = all.mapValues { images in
            images.filter { holder?.images.entries[$0]?.offer.isEntrusted != true }
        }.filter { !$0.value.isEmpty }
        failures = failures.filter { lacking[$0.key] != nil }
        let due: [String: [Digest]] = lacking.filter { repository, _ in
            guard let failure = failures[repository] else { return true }
            return failure.next <= .now || opener.pulls.callers.hasPulled(repository, since: failure.last)
        }
        guard !due.isEmpty else { return }
        isRunning = true
        Task {
            for (repository, images) in due { await recover(images, of: repository) }
            isRunning = false
        }
    }

    private func recover(_ images: [Digest], of repository: String) async {
        let start: ContinuousClock.Instant = .now
        // One image whose layers were deleted must not always come first.
        for image in images.shuffled() where opener.table.states[image] != nil {
            if await toleratingAbsence("cannot derive the key of an image", { try await recover(image) }) == true {
                continue
            }
            let count: Int = (failures[repository]?.count ?? 0) + 1
            failures[repository] = (count, start, .now + Self.backoff.delay(afterFailures: count))
            return
        }
    }

    private func recover(_ image: Digest) async throws -> Bool {
        let stored: ResolvedManifest = try await opener.resolver.storedManifest(image)
        let keyed: ResolvedManifest = stored.isModel ? await opener.kinds.models.withKeys(stored) : stored
        guard let key: ImageKey = await opener.dependencies.keys.deriveAgain(keyed) else { return false }
        try await opener.locks.exclusively(image) {
            guard opener.table.states[image] != nil, let images = opener.dependencies.cluster?.images,
                images.key(of: image)?.isProvisional == true
            else { return }
            var current: ResolvedManifest = try await opener.resolver.storedManifest(image)
            current.key = key
            images.part(image, alone: [])
            try await opener.share(current)
        }
        return true
    }
}
