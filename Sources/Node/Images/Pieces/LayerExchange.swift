import ChunkModel
import Cluster
import Concurrency
import Glibc
import Integrity
import LinuxSystem
import Logging
import OCISpec
import Synchronization

/// The images whose layers this node pulls whole, and those that it pulled a while ago, for its peers:
/// docs/internals/formats/lazy.md, "Full pulls among peers". Thread-safe.
package final class LayerExchange: PieceSupplier {
    /// Limit of bytes on the disk, for all images.
    private static let maxBytes: UInt64 = 16 << 30
    /// Limit of images that are kept after their pull. Each has an open file.
    static let maxKept: Int = 64
    /// Time for which the pieces of an image are kept after their last use.
    private static let keptFor = Duration.seconds(600)

    private struct Pulls {
        var all: [WireID: SharedPull] = [:]
        /// Bytes of files that are being made.
        var reserved: UInt64 = 0
    }

    private let cluster: ClusterNode
    private let work: WorkQueue
    private let directory: String
    private let logger: Logger
    /// Whether layers are kept for the indexer, even if no peer can use them.
    private let keepsAll: Bool
    private let pulls = Mutex(Pulls())

    package init(
        cluster: ClusterNode, directory: String, work: WorkQueue, logger: Logger, keepsAll: Bool = false
    ) {
        (self.cluster, self.work) = (cluster, work)
        self.directory = directory
        self.logger = logger
        self.keepsAll = keepsAll
        cluster.wholes.pieceSupplier.withLock { $0 = self }
    }

    /// Tells peers that this node pulls layers of an image. Returns once others that pull it are known; nil when the pull
    /// has to do without peers.
    /// - Parameters:
    ///   - layers: all layers of the image, in the manifest's order.
    ///   - missing: those that are pulled.
    ///   - source: for the pieces that peers request.
    ///   - key: nil for a public image.
    func join(
        _ manifest: Digest, _ layers: [Descriptor], missing: [Digest], from source: PieceSource, key: ManifestKey?
    ) async -> SharedPull? {
        guard let pieces = LayerPieces(layers, limit: Self.maxBytes) else { return nil }
        // A single piece comes from the registry sooner than peers are found. A cluster that indexes every pull shares it
        // anyway, since its purpose is one copy per image.
        let isLarge: Bool = pieces.all.count(where: { missing.contains($0.layer) }) > 1
        let isShared: Bool = !cluster.isAlone && (isLarge || keepsAll)
        guard isShared || keepsAll else { return nil }
        let image = WholeImage(manifest, pieces, key: key)
        var pull = use(image.id, for: missing)
        if pull == nil, reserve(pieces.totalSize) {
            if let file = await makeFile() {
                let new = SharedPull(image, pieces, in: file, from: source, cluster.wholes)
                pull = use(image.id, for: missing, orElse: new)
                dropExpired()
            }
            pulls.withLock { $0.reserved -= pieces.totalSize }
        }
        if pull != nil, isShared { await cluster.wholes.join(image) }
        return pull
    }

    /// The pieces of an image, which are then kept for longer; nil when they are gone.
    func keep(_ manifest: Digest) -> SharedPull? {
        let pull: SharedPull? = pulls.withLock { $0.all.values.first { $0.source.origin.digest == manifest } }
        pull?.touch()
        return pull
    }

    /// Begins to use the image with this id, so that it is not forgotten meanwhile.
    private func use(_ id: WireID, for missing: [Digest], orElse new: SharedPull? = nil) -> SharedPull? {
        pulls.withLock { pulls in
            if let known = pulls.all[id], !known.isLost {
                known.begin(missing)
                return known
            }
            guard let new else { return nil }
            new.begin(missing)
            pulls.all[id] = new
            return new
        }
    }

    /// Forgets images that are not being pulled, because their space is needed. False when there are none.
    @discardableResult
    func dropUnused(for age: Duration = .zero) -> Bool { drop { $0 + age <= .now } }

    private func drop(_ isOver: (_ unusedSince: ContinuousClock.Instant) -> Bool) -> Bool {
        let dropped = pulls.withLock { pulls in
            let dropped = pulls.all.filter { $0.value.unusedSince.map(isOver) ?? false }
            for id in dropped.keys { pulls.all[id] = nil }
            return dropped
        }
        for id in dropped.keys { cluster.wholes.leave(whole: id) }
        return !dropped.isEmpty
    }

    /// Forgets the images that were last used long ago, or before too many others.
    func dropExpired() {
        let uses: [ContinuousClock.Instant] = pulls.withLock { $0.all.values.compactMap(\.unusedSince) }.sorted()
        let lastSurplus: ContinuousClock.Instant? = uses.dropLast(Self.maxKept).last
        _ = drop { since in since + Self.keptFor <= .now || lastSurplus.map { since <= $0 } == true }
    }

    /// Reserves part of the limit for a file. False when there is no room.
    private func reserve(_ size: UInt64) -> Bool {
        func isReserved() -> Bool {
            pulls.withLock { pulls in
                guard pulls.all.values.reduce(pulls.reserved + size, { $0 + $1.size }) <= Self.maxBytes else {
                    return false
                }
                pulls.reserved += size
                return true
            }
        }
        if isReserved() { return true }
        dropUnused()
        return isReserved()
    }

    /// Nil when the disk has no room for what is
    /// reserved and what other pulls have yet to write.
    private func makeFile() async -> File? {
        let needed = pulls.withLock { pulls in pulls.all.values.reduce(pulls.reserved) { $0 + $1.unwritten } }
        do {
            return try await work.run { [directory] () throws(SystemError) in
                let space = try FileSystemSpace(at: directory)
                guard space.free > needed + space.total / 10 else { return nil }
                return try File.scratch(in: directory)
            }
        } catch {
            logger.warning("an image is pulled without peers", metadata: ["error": "\(error)"])
            return nil
        }
    }

    // MARK: - For peers

    package func piece(_ number: Int, of image: WireID, mayFetch: Bool, wait: Duration) async -> WholeAnswer {
        await pulls.withLock { $0.all[image] }?.piece(number, mayFetch: mayFetch, wait: wait) ?? .absent
    }

    package func withdraw(_ number: Int, of image: WireID) { pulls.withLock { $0.all[image] }?.withdraw(number) }
}

extension File {
    /// A file for pieces. It has no name, so that nothing is left of it after chunkd's end.
    static func scratch(in directory: String) throws(SystemError) -> File {
        let path: String = "\(directory)/pieces.\(UInt64.random(in: 0...UInt64.max))"
        let file = try File(path: path, flags: O_RDWR | O_CREAT | O_EXCL)
        unlink(path)
        return file
    }
}
