import ChunkCore
import FairShare

/// Decides which full downloads of layers and model files run, and at which priority. A running download has a slot,
/// which stands for one of the gate's drafts. The mirror writes to its own cache, so it has separate slots.
/// Repositories share both kinds of slots by `FairShare`. Pure value.
package struct DownloadQueue: Sendable {
    package struct Download: Sendable {
        /// Its name in the gate.
        package let layer: Digest
        /// The blob that is fetched. Any image can claim that its blob has this layer.
        package let blob: Digest
        package let registry: String
        /// The full name, with the registry.
        package let repository: String
        package let isFile: Bool
        /// That of the pull that began it.
        package let priority: DownloadPriority
        /// For a proof, which writes nothing and has a name of its own: the layer whose waiters raise it.
        package var verifiedLayer: Digest?

        package init(
            layer: Digest, blob: Digest, registry: String, repository: String, isFile: Bool, priority: DownloadPriority
        ) {
            self.layer = layer
            self.blob = blob
            self.registry = registry
            self.repository = repository
            self.isFile = isFile
            self.priority = priority
        }

        fileprivate func sharesOrigin(with other: Download) -> Bool {
            isFile == other.isFile && (isFile ? repository == other.repository : registry == other.registry)
        }
    }

    /// The gate's limit of drafts.
    private static let slots: Int = 16
    /// For model files and background work together. The other slots are reserved for the layers of pods.
    private static let unreservedSlots: Int = 12
    /// This leaves two of the unreserved slots to the files that pods wait for.
    private static let backgroundSlots: Int = 10
    /// Eight pulls need 24, since containerd fetches three layers of each at a time. The rest is for peers.
    private static let mirrorSlots: Int = 64

    package private(set) var running: [Download] = []
    /// The oldest first.
    package private(set) var waiting: [Download] = []
    /// By layer: the priority of each pull that needs it.
    private var waiters: [Digest: [DownloadPriority]] = [:]
    /// The mirror's downloads. A pod waits for each, on this node or on a peer.
    private var mirrored: [(blob: Digest, repository: String)] = []

    package init() {}

    // MARK: - Events

    /// A pull needs these layers. Until it leaves, their downloads have at least its priority.
    package mutating func join(_ layers: [Digest], at priority: DownloadPriority) {
        for layer in layers { waiters[layer, default: []].append(priority) }
        dispatch()
    }

    package mutating func leave(_ layers: [Digest], at priority: DownloadPriority) {
        for layer in layers {
            guard var left: [DownloadPriority] = waiters[layer], let position: Int = left.firstIndex(of: priority)
            else { preconditionFailure("a pull leaves a layer that it has not joined") }
            left.remove(at: position)
            waiters[layer] = left.isEmpty ? nil : left
        }
        dispatch()
    }

    /// Queues the download of a layer that has none.
    package mutating func add(_ download: Download) {
        precondition(!(running + waiting).contains { $0.layer == download.layer }, "a layer has two writers")
        waiting.append(download)
        dispatch()
    }

    /// A download has ended, failed or been cancelled.
    package mutating func remove(_ layer: Digest) {
        if let position: Int = running.firstIndex(where: { $0.layer == layer }) {
            running.remove(at: position)
        } else if let position: Int = waiting.firstIndex(where: { $0.layer == layer }) {
            waiting.remove(at: position)
        } else {
            preconditionFailure("a download ends twice")
        }
        dispatch()
    }

    /// Starts a download of the mirror, or refuses it. It is never queued: a pull that has a slot may be waiting for it,
    /// and after a refusal containerd uses the registry.
    /// - Parameter repository: the full name, with the registry.
    package mutating func beginMirroring(_ blob: Digest, of repository: String) -> Bool {
        guard !mirrored.contains(where: { $0 == (blob, repository) }),
            FairShare.next(of: [repository], running: mirrored.map(\.repository), slots: Self.mirrorSlots) != nil
        else { return false }
        mirrored.append((blob, repository))
        return true
    }

    package mutating func endMirroring(_ blob: Digest, of repository: String) {
        guard let index = mirrored.firstIndex(where: { $0 == (blob, repository) }) else {
            preconditionFailure("a download of the mirror ends twice")
        }
        mirrored.remove(at: index)
    }

    // MARK: - Queries

    /// The layer's download, once it has a slot.
    package func writer(of layer: Digest) -> Download? { running.first { $0.layer == layer } }

    /// Whether the layer waits for a slot, and no layer of its pull has one.
    package func isCrowdedOut(_ layer: Digest, among siblings: [Digest]) -> Bool {
        waiting.contains { $0.layer == layer } && !running.contains { siblings.contains($0.layer) }
    }

    package func priority(of layer: Digest, atLeast own: DownloadPriority) -> DownloadPriority {
        max(own, waiters[layer]?.max() ?? own)
    }

    /// Whether any pull needs the layer.
    package func isNeeded(_ layer: Digest) -> Bool { waiters[layer] != nil }

    /// Whether a pod or a mount waits for a download of this blob.
    package func isAwaited(blob: Digest) -> Bool {
        (running + waiting).contains { $0.blob == blob && !priority(of: $0).isBackground }
    }

    /// Whether a pull runs to which preheating yields.
    package var delaysPreheating: Bool {
        !mirrored.isEmpty || waiters.values.contains { $0.contains { $0 > .preheat } }
    }

    /// Whether a pull should join the layer's download, since its lazy index would fetch the same bytes again.
    /// Another blob or another registry may be slow on purpose, so no pull with an index waits for those.
    package func supersedesIndex(of layer: Digest, blob: Digest, registry: String) -> Bool {
        guard let writer: Download = writer(of: layer), waiters[layer] != nil else { return false }
        return !writer.isFile && writer.blob == blob && writer.registry == registry
    }

    // MARK: - Slots

    private func priority(of download: Download) -> DownloadPriority {
        priority(of: download.verifiedLayer ?? download.layer, atLeast: download.priority)
    }

    private mutating func dispatch() {
        for level in DownloadPriority.allCases.reversed() {
            while let next: Int = next(at: level) { running.append(waiting.remove(at: next)) }
        }
        precondition(running.count <= Self.slots, "more downloads than drafts")
        precondition(running.count(where: \.isFile) <= Self.unreservedSlots, "files have taken reserved slots")
        precondition(waiting.isEmpty || !running.isEmpty, "downloads wait for nothing")
    }

    /// The position of the waiting download that starts next: the oldest of those whose repository has the fewest slots.
    private func next(at level: DownloadPriority) -> Int? {
        // Background work does not count against the share of the downloads that pods wait for, nor the reverse.
        let rivals: [Download] = running.filter { priority(of: $0).isBackground == level.isBackground }
        let admitted: [(position: Int, held: Int)] = waiting.enumerated().compactMap { position, download in
            guard priority(of: download) == level else { return nil }
            let held: Int = rivals.count { $0.repository == download.repository }
            let isServed: Bool = held > 0 || rivals.contains { $0.sharesOrigin(with: download) }
            guard FairShare.admits(holding: held, free: Self.slots - rivals.count),
                FairShare.admits(holding: 0, free: freeSlots(for: download, at: level), originHasSlot: isServed)
            else { return nil }
            return (position, held)
        }
        return admitted.min { $0.held < $1.held }?.position
    }

    /// The free slots that a download of this kind may use.
    private func freeSlots(for download: Download, at level: DownloadPriority) -> Int {
        var free: Int = Self.slots - running.count
        // A raised download still counts as background work here, since its waiter may leave.
        if level.isBackground { free = min(free, Self.backgroundSlots - running.count(where: \.priority.isBackground)) }
        if level.isBackground || download.isFile {
            free = min(free, Self.unreservedSlots - running.count { $0.isFile || $0.priority.isBackground })
        }
        return free
    }
}
