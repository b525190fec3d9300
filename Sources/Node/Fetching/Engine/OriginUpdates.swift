import ChunkCore
import FetchScheduling

/// Collects changes to the blobs' origins, so that the scheduler gets them once per turn of the engine: a restart
/// registers a base layer once for each of its images. The engine's thread is the only user.
struct OriginUpdates {
    private var changed: Set<BlobID> = []
    /// The digests of stored blobs whose further repositories are still to be looked up in the catalogue.
    private var newVariants: Set<Digest> = []
    private var runningLookups = 0
    /// Each lookup posts its result after the one before it.
    private(set) var lastLookup: Task<Void, Never>?
    private var openRegistrations = 0

    var isLookingUp: Bool { runningLookups > 0 }
    /// Whether more images are about to be registered, so that no repository's refusal is final.
    var expectsMore: Bool { openRegistrations > 0 }

    mutating func beginRegistration() { openRegistrations += 1 }
    mutating func endRegistration() { openRegistrations -= 1 }

    /// A complete blob needs its origins only after damage, so they are just marked as stale.
    mutating func noteChange(of blob: inout FetchBlobTable.Entry) {
        if blob.isComplete {
            blob.hasStaleOrigins = true
        } else {
            changed.insert(blob.id)
        }
    }

    /// The blobs whose origins have changed since the last call, ascending.
    mutating func takeChanged() -> [BlobID] { changed.isEmpty ? [] : exchange(&changed, with: []).sorted() }

    mutating func noteNewVariants(_ digests: [Digest]) { newVariants.formUnion(digests) }

    /// Looks up the repositories of the new variants, if there are any, and posts `foundRepositories`.
    mutating func startLookup(with locator: ChunkLocator, results: FetchEventQueue) {
        guard !newVariants.isEmpty else { return }
        let variants = exchange(&newVariants, with: [])
        runningLookups += 1
        lastLookup = Task { [previous = lastLookup] in
            let found = await locator.layerSources(of: variants)
            await previous?.value
            results.post(.foundRepositories(found))
        }
    }

    mutating func noteLookupEnded() { runningLookups -= 1 }
}
