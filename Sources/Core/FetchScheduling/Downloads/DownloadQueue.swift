import ChunkCore

/// Decides which full downloads of layers and model files run, and at which priority. A running download has a slot,
/// which stands for one of the gate's drafts. The mirror writes to its own cache, so it has separate slots. Pure value.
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
    /// A slow origin must not stop the others.
    private static let slotsPerOrigin: (reserved: Int, unreserved: Int) = (12, 8)
    /// Eight pulls need 24, since containerd fetches three layers of each at a time. The rest is for peers.
    private static let mirrorSlots: Int = 64

    package private(set) var running: [Download] = []
    /// The oldest first.
    package private(set) var waiting: [Download] = []
    /// By layer: the priority of each pull that needs it.
    private var waiters: [Digest: [DownloadPriority]] = [:]
    /// The blobs that the mirror is downloading. A pod waits for each, on this node or on a peer.
    private var mirrored: Set<Digest> = []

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
    package mutating func beginMirroring(_ blob: Digest) -> Bool {
        mirrored.count < Self.mirrorSlots && mirrored.insert(blob).inserted
    }

    package mutating func endMirroring(_ blob: Digest) {
        guard mirrored.remove(blob) != nil else { preconditionFailure("a download of the mirror ends twice") }
    }

    // MARK: - Queries

    /// The layer's download, once it has a slot.
    package func writer(of layer: Digest) -> Download? { running.first { $0.layer == layer } }

    package func priority(of layer: Digest, atLeast own: DownloadPriority) -> DownloadPriority {
        max(own, waiters[layer]?.max() ?? own)
    }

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
            while let next: Int = waiting.firstIndex(where: { priority(of: $0) == level && hasSlot(for: $0) }) {
                running.append(waiting.remove(at: next))
            }
        }
        precondition(running.count <= Self.slots, "more downloads than drafts")
        precondition(running.count(where: \.isFile) <= Self.unreservedSlots, "files have taken reserved slots")
        precondition(waiting.isEmpty || !running.isEmpty, "downloads wait for nothing")
    }

    private func hasSlot(for download: Download) -> Bool {
        guard running.count < Self.slots else { return false }
        let isBackground: Bool = priority(of: download).isBackground
        let ofOrigin: Int = running.count {
            $0.sharesOrigin(with: download) && priority(of: $0).isBackground == isBackground
        }
        if !isBackground, !download.isFile { return ofOrigin < Self.slotsPerOrigin.reserved }
        // A raised download still counts as background work here, since its waiter may leave.
        if isBackground, running.count(where: \.priority.isBackground) >= Self.backgroundSlots { return false }
        let unreserved: Int = running.count { $0.isFile || $0.priority.isBackground }
        return ofOrigin < Self.slotsPerOrigin.unreserved && unreserved < Self.unreservedSlots
    }
}
