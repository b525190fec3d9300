import Catalogue
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import Fetching
import Foundation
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
    /// The images that the gate has confirmed to withhold.
    private var confirmed: Set<Digest> = []
    /// The withheld images for the next agent, which may be no holder.
    private var saved: (path: String, images: Set<Digest>)?

    nonisolated init(
        _ dependencies: ImageDependencies, _ table: ImageTable, _ locks: ImageLocks, _ preheat: PreheatHolds
    ) {
        (self.dependencies, self.table, self.locks, self.preheat) = (dependencies, table, locks, preheat)
    }

    /// Call it before the gate is connected.
    package func restore(from stateDirectory: String) async {
        let path: String = stateDirectory + "/agent/withheld.json"
        let found: Set<Digest>? = await dependencies.disk.run {
            tolerating("cannot read the list of withheld images", mayBeMissing: true) {
                let bytes: [UInt8] = try File(path: path, flags: O_RDONLY | O_NOFOLLOW).contents(limit: 8 << 20)
                return try JSONDecoder().decode(Set<Digest>.self, from: Data(bytes))
            }
        }
        saved = (path, found ?? [])
        table.retained.formUnion(found ?? [])
    }

    /// Throws unless a retained image is public, or is withheld even after a crash. Call it before the gate stores it.
    func withhold(_ image: Digest) async throws(AgentError) {
        await tell()
        guard isPublic(image) || confirmed.contains(image) && saved?.images.contains(image) == true else {
            throw AgentError(.incomplete, "cannot withhold private image \(image) from this node's pods")
        }
    }

    private func isPublic(_ image: Digest) -> Bool { dependencies.cluster?.images.isPublic(image) == true }

    private func save(_ images: Set<Digest>) async {
        guard let path: String = saved?.path, saved?.images != images else { return }
        await tolerating("cannot save the list of withheld images") { () async throws -> Void in
            try await dependencies.disk.run {
                try Directory.replaceFile(path, Array(try JSONEncoder().encode(images)), mode: 0o600)
            }
            saved = (path, images)
        }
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
        let withheld: Set<Digest> = table.retained.filter { !isPublic($0) }
        await save(withheld)
        guard told?.connection != gate.number || told?.images != images || told?.withheld != withheld else { return }
        // An earlier chunkgate leaves every removal to this process, and logs each request that it does not know.
        do {
            try await dependencies.gate.keepImages(images, withheld: withheld)
            confirmed = withheld
        } catch {
            (confirmed, told) = ([], nil)
            guard (error as? AgentError)?.errno == ENOSYS else { return }
        }
        told = (gate.number, images, withheld)
    }
}
