import Catalogue
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import Fetching
import Foundation
import Glibc
import ImageState
import LinuxSystem

/// Tells chunkgate which images must stay when containerd removes them. It frees all others at once, also while this
/// process is away. It also learns which private images are only retained, so that no pull gets one unchecked.
@ImageActor
package final class KeptImages {
    private enum List: String { case withheld, doubtful }

    private let dependencies: ImageDependencies
    private let table: ImageTable
    private let locks: ImageLocks
    private let preheat: PreheatHolds
    /// The last list, and the connection that has taken it.
    private var told: (connection: UInt64, images: Set<Digest>, withheld: Set<Digest>)?
    private var lastCall: Task<Void, Never>?
    /// The images that the gate has confirmed to withhold.
    private var confirmed: Set<Digest> = []
    /// The lists on the disk, for the next agent, which may be no holder. A damaged one has no entry.
    private var saved: [List: Set<Digest>] = [:]
    private var directory: String?

    package nonisolated init(
        _ dependencies: ImageDependencies, _ table: ImageTable, _ locks: ImageLocks, _ preheat: PreheatHolds
    ) {
        (self.dependencies, self.table, self.locks, self.preheat) = (dependencies, table, locks, preheat)
    }

    /// Call it before the gate is connected.
    package func restore(from stateDirectory: String) async {
        directory = stateDirectory + "/agent"
        for list in [List.withheld, List.doubtful] {
            guard let file: String = path(of: list) else { continue }
            let found: Set<Digest>? = await dependencies.disk.run { KeptImages.load(file) }
            saved[list] = found
        }
        table.retained.formUnion(saved[.withheld] ?? [])
        table.doubtful = saved[.withheld] == nil ? nil : saved[.doubtful]
    }

    private func path(of list: List) -> String? { directory.map { "\($0)/\(list.rawValue).json" } }

    /// Empty if the file is missing; nil if it cannot be read.
    private nonisolated static func load(_ path: String) -> Set<Digest>? {
        do {
            let bytes: [UInt8] = try File(path: path, flags: O_RDONLY | O_NOFOLLOW).contents(limit: 8 << 20)
            return try JSONDecoder().decode(Set<Digest>.self, from: Data(bytes))
        } catch {
            if (error as? SystemError)?.errno == ENOENT { return [] }
            ToleratedErrors.note("cannot read the list of withheld images", error)
            return nil
        }
    }

    /// Throws unless a retained image is public, or is withheld even after a crash. Call it before the gate stores it.
    package func withhold(_ image: Digest) async throws(AgentError) {
        await tell()
        guard isPublic(image) || confirmed.contains(image) && saved[.withheld]?.contains(image) == true else {
            throw AgentError(.incomplete, "cannot withhold private image \(image) from this node's pods")
        }
    }

    private func isPublic(_ image: Digest) -> Bool { dependencies.cluster?.images.isPublic(image) == true }

    private func save(_ images: Set<Digest>, to list: List) async {
        guard let file: String = path(of: list), saved[list] != images else { return }
        await tolerating("cannot save the list of withheld images") { () async throws -> Void in
            try await dependencies.disk.run {
                try Directory.replaceFile(file, Array(try JSONEncoder().encode(images)), mode: 0o600)
            }
            saved[list] = images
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
        // The gate keeps its own lists until its images are known.
        guard let earlier: Set<Digest> = table.doubtful else { return }
        let doubtful: Set<Digest> = earlier.subtracting(pinned).filter { !table.isComplete || table.isIdle($0) }
        table.doubtful = doubtful
        let fetched: [Digest] = locks.held.keys.filter { table.states[$0]?.info.isPartial == false }
        let images: Set<Digest> = preheat.images.union(pinned).union(fetched).union(table.withShare)
        let retained: Set<Digest> = table.retained.filter { !isPublic($0) }
        let withheld: Set<Digest> = table.possiblyRetained.filter { !isPublic($0) }
        await save(doubtful, to: .doubtful)
        // Until that succeeds, only the damaged file tells the next agent of the doubt.
        if saved[.withheld] != nil || saved[.doubtful] == doubtful { await save(retained, to: .withheld) }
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
