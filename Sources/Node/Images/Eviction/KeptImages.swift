import Catalogue
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import Fetching
import Glibc
import LinuxSystem

/// Tells chunkgate which images must stay when containerd removes them. It frees all others at once, also while this
/// process is away. It also learns which private images are only retained, so that no pull gets one unchecked.
@ImageActor
package final class KeptImages {
    private let dependencies: ImageDependencies
    private let table: ImageTable
    private let locks: ImageLocks
    private let preheat: PreheatHolds
    /// The last list, and the connection that has taken it.
    private var told: (connection: UInt64, images: Set<Digest>, withheld: Set<Digest>)?
    private var lastCall: Task<Void, Never>?

    nonisolated init(
        _ dependencies: ImageDependencies, _ table: ImageTable, _ locks: ImageLocks, _ preheat: PreheatHolds
    ) {
        (self.dependencies, self.table, self.locks, self.preheat) = (dependencies, table, locks, preheat)
    }

    /// Calls run in order, so that an older list cannot replace a newer one.
    package func tell() async {
        let call: Task<Void, Never> = Task { [lastCall] in
            await lastCall?.value
            await tellNow()
        }
        lastCall = call
        await call.value
    }

    private func tellNow() async {
        let pinned: [Digest]? = await tolerating("cannot list pinned images") {
            try await dependencies.catalogue.pinnedImages()
        }
        guard let pinned, let gate = dependencies.gate.current else { return }
        let fetched: [Digest] = locks.held.keys.filter { table.states[$0]?.info.isPartial == false }
        let images: Set<Digest> = preheat.images.union(pinned).union(fetched).union(table.withShare)
        let withheld: Set<Digest> = table.retained.filter { dependencies.cluster?.images.isPublic($0) != true }
        guard told?.connection != gate.number || told?.images != images || told?.withheld != withheld else { return }
        // An earlier chunkgate leaves every removal to this process, and logs each request that it does not know.
        do { try await dependencies.gate.keepImages(images, withheld: withheld) } catch {
            guard (error as? AgentError)?.errno == ENOSYS else { return }
        }
        told = (gate.number, images, withheld)
    }
}
