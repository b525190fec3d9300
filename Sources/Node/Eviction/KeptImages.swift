import Catalogue
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import Fetching
import ImageState
import LinuxSystem

/// Tells chunkgate which images must stay when containerd removes them. It frees all others at once, also while this
/// process is away. It also learns which private images are only retained, so that no pull gets one unchecked.
@ImageActor
package final class KeptImages {
    private let dependencies: ImageDependencies
    private let table: ImageTable
    private let locks: ImageLocks
    private let preheat: PreheatHolds
    /// The images of which a holder has a share, including the node's own.
    package var shares: Set<Digest> = []
    /// The last list, and the connection that has taken it.
    private var lastSent: (connection: UInt64, images: Set<Digest>, withheld: Set<Digest>)?
    private var lastCall: Task<Void, Never>?
    /// The images that the gate has confirmed to withhold.
    private var confirmed: Set<Digest> = []
    /// Whether the gate's markers were read. A list that is sent before would remove them.
    private var knowsMarkers: Bool = false
    private var list: WithheldList?
    /// What that list has on the disk, if this agent has written it or has read images from it.
    private var saved: Set<Digest>?

    package nonisolated init(
        _ dependencies: ImageDependencies, _ table: ImageTable, _ locks: ImageLocks, _ preheat: PreheatHolds
    ) {
        (self.dependencies, self.table, self.locks, self.preheat) = (dependencies, table, locks, preheat)
    }

    /// Call it before the gate is connected.
    package func restore(from stateDirectory: String) async {
        let list = WithheldList(stateDirectory: stateDirectory)
        self.list = list
        guard let retained: Set<Digest> = await dependencies.disk.run({ list.load() }) else { return }
        for image in retained { table.apply(.retained, to: image) }
        saved = retained
    }

    /// Call it before the gate's images enter the table. Only this agent changes the markers, so they are read once.
    package func readMarkers() async throws {
        guard !knowsMarkers else { return }
        for image in try await dependencies.gate.withheldImages() { table.apply(.marked, to: image) }
        knowsMarkers = true
    }

    /// Throws unless a retained image is public, or is withheld even after a crash. Call it before the gate stores it.
    package func withhold(_ image: Digest) async throws(AgentError) {
        await sendToGate()
        guard isPublic(image) || confirmed.contains(image) && saved?.contains(image) == true else {
            throw AgentError(.incomplete, "cannot withhold private image \(image) from this node's pods")
        }
    }

    private func isPublic(_ image: Digest) -> Bool { dependencies.cluster?.images.isPublic(image) == true }

    private func save(_ images: Set<Digest>) async {
        guard let list, saved != images else { return }
        await tolerating("cannot save the list of withheld images") { () async throws -> Void in
            try await dependencies.disk.run { try list.save(images) }
            saved = images
        }
    }

    /// Calls run in order, so that an older list cannot replace a newer one.
    package func sendToGate() async {
        let call: Task<Void, Never> = Task { [lastCall] in
            await lastCall?.value
            await sendNow()
        }
        lastCall = call
        await call.value
    }

    private func sendNow() async {
        let pinned: [Digest]? = await tolerating("cannot list pinned images") {
            try await dependencies.catalogue.pinnedImages()
        }
        guard let pinned, let gate = dependencies.gate.current, knowsMarkers else { return }
        for image in table.states.images(in: .withheld).intersection(pinned) { table.claim(image) }
        let fetched: [Digest] = locks.held.keys.filter { table.status(of: $0).isWhole }
        let images: Set<Digest> = preheat.images.union(pinned).union(fetched).union(shares)
        let withheld: Set<Digest> = table.possiblyRetained.filter { !isPublic($0) }
        await save(withheld.intersection(table.retained))
        guard lastSent?.connection != gate.number || lastSent?.images != images || lastSent?.withheld != withheld else {
            return
        }
        do {
            try await dependencies.gate.keepImages(images, withheld: withheld)
            confirmed = withheld
            lastSent = (gate.number, images, withheld)
        } catch {
            confirmed = []
            lastSent = nil
        }
    }
}
