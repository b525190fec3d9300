import ChunkCore
import Integrity
import Logging
@testable import Snapshotter
import Synchronization
import TestSupport

/// A node that remembers what it was asked for.
final class ScriptedHost: SnapshotHost {
    struct State {
        var made: [UInt64: GateProtocol.SnapshotLike] = [:]
        var seals: [UInt64: UInt64] = [:]
        /// Root's numbers in the user namespaces that directories were made for.
        var roots: [UInt64: UInt32] = [:]
        /// containerd has changed the owners of what lies below.
        var isShifted = false
        var mounts: [SnapshotRecord.Image] = []
        /// First layers that came with requests.
        var layers: [Digest] = []
        var released: [SnapshotRecord.Image] = []
        /// Manifests of chunkd's images.
        var images: Set<Digest> = []
        /// The chain IDs that follow from each of them.
        var chains: [Digest: [Digest]] = [:]
        /// Manifests of OCI images that can be read lazily.
        var indexed: Set<Digest> = []
        /// The layers that have file systems, and the chain IDs of which the node has lost the data.
        var added: [UInt64: GateProtocol.SnapshotLayer] = [:]
        var lost: Set<Digest> = []
        /// The images that were asked for lost layers.
        var refetched: [Digest] = []
        /// Whether fetching lost layers takes longer than the call may wait.
        var exceedsWaitLimit = false
        var addFailure: SnapshotError?
        var needsMetacopy = false
        var padding = OverlayPadding(directory: "/e", needed: 0, uniform: 0)
        var mapsPadding = true
        /// The snapshots of each request for a migration, and whether it may wait.
        var migrations: [(ids: [UInt64], mayWait: Bool)] = []
        var lastMounted: [UInt64] = []
        var deletionsAwaited = 0
        var listings = 0
        /// Manifests of incomplete images while chunkd is absent.
        var stranded: Set<Digest> = []
        /// No registry says what an image is.
        var isUndecided = false
        var failure: SnapshotError?
        /// For each of the next requests, whether chunkgate is away.
        var outages: [Bool] = []
        /// Fails requests for images alone.
        var takeFailure: SnapshotError?
        /// Directories that are still mounted.
        var busy: Set<UInt64> = []
        /// An image comes when the caller has gone.
        var isSlow = false
        var hasSeenLeaving = false
        /// No image comes while this is set.
        var isStalled = false
        var stalledPulls: Int = 0
    }
    let state = Mutex(State())
    private static let lastSeal = Atomic<UInt64>(1)

    func attempt<Value>(_ body: (inout sending State) -> sending Value) throws(SnapshotError) -> Value {
        if let failure = state.withLock({ $0.failure }) { throw failure }
        if state.withLock({ !$0.outages.isEmpty && $0.outages.removeFirst() }) { throw GateLink.unavailable }
        return state.withLock(body)
    }

    func directory(of id: UInt64) -> String { "/s/\(id)" }
    func makeDirectory(
        _ id: UInt64, like: GateProtocol.SnapshotLike, in namespace: UserNamespace?
    ) async throws(SnapshotError) -> MadeDirectory {
        try attempt { state in
            state.roots[id] = namespace?.users.root
            let isNew = state.made.updateValue(like, forKey: id) == nil
            return MadeDirectory(isNew: isNew, isShifted: namespace != nil && state.isShifted)
        }
    }
    func seal(of id: UInt64) async throws(SnapshotError) -> UInt64? {
        guard try attempt({ $0.made.keys.contains(id) }) else { throw SnapshotError(.notFound, "no directory") }
        return try attempt { state in
            state.seals[id] = state.seals[id] ?? Self.lastSeal.add(1, ordering: .relaxed).newValue
            return state.seals[id]
        }
    }
    func removeDirectory(_ id: UInt64) async throws(SnapshotError) {
        if state.withLock({ $0.busy.contains(id) }) { throw SnapshotError(.unavailable, "\(id) is mounted") }
        try attempt { ($0.made[id], $0.added[id]) = (nil, nil) }
    }
    func awaitDeletion() async throws(SnapshotError) { try attempt { $0.deletionsAwaited += 1 } }
    func usage(of id: UInt64) async throws(SnapshotError) -> SnapshotRecord.Usage {
        try attempt { _ in .init(bytes: 4096 * id, inodes: id) }
    }
    func directories() async throws(SnapshotError) -> [UInt64] {
        try attempt { state in
            state.listings += 1
            return (Array(state.made.keys) + state.added.keys).sorted()
        }
    }
    func match(_ chains: [Digest], with manifest: Digest) async throws(SnapshotError) -> ChainMatch {
        let own = try attempt { $0.chains[manifest] ?? [] }
        return own == chains ? .whole : own.starts(with: chains) ? .part : .wrong
    }
    var isAgentAbsent: Bool { state.withLock { !$0.stranded.isEmpty } }
    func isComplete(_ image: SnapshotRecord.Image) async throws(SnapshotError) -> Bool {
        try attempt { !$0.stranded.contains(image.manifest) }
    }
    func directory(ofLayer id: UInt64) -> String { "/l/\(id)" }
    func findLayer(_ image: SnapshotRecord.Image) async throws(SnapshotError) {
        try attempt { $0.mounts.append(image) }
    }
    func addLayer(_ layer: GateProtocol.SnapshotLayer) async throws(SnapshotError) {
        if let failure = state.withLock({ $0.addFailure }) { throw failure }
        if state.withLock({ $0.lost.contains(layer.chain) }) { throw SnapshotError(.notFound, "no such layer") }
        if let other = state.withLock({ $0.added[layer.id] }), other.chain != layer.chain {
            throw SnapshotError(.exists, "another layer")
        }
        try attempt { $0.added[layer.id] = layer }
    }
    func fetchLayers(of image: SnapshotRecord.Image, from lowest: Digest) async throws(SnapshotError) {
        if state.withLock({ $0.exceedsWaitLimit }), let limit = Caller.waitLimit {
            limit.isExceeded.store(true, ordering: .relaxed)
            throw .cancelled
        }
        try attempt { state in
            state.refetched.append(image.manifest)
            if !state.isUndecided { state.lost = [] }
        }
    }
    func mountLayers(_ ids: [UInt64]) async throws(SnapshotError) -> Bool {
        state.withLock { $0.lastMounted = ids }
        let layers = try attempt { state in ids.compactMap { state.added[$0] } }
        guard layers.count == ids.count else { throw SnapshotError(.notFound, "a layer is missing") }
        return try attempt { $0.stranded.isDisjoint(with: layers.map(\.manifest)) }
    }
    let viewsDirectory = "/v"
    func migrate(_ stack: GateProtocol.Stack, mayWait: Bool) async throws(SnapshotError) -> Bool {
        try attempt { state in
            state.migrations.append((stack.lowers, mayWait))
            return state.needsMetacopy
        }
    }
    func padding(below ids: [UInt64]) async throws(SnapshotError) -> OverlayPadding { state.withLock { $0.padding } }
    func map(
        _ stack: GateProtocol.Stack, for id: UInt64, in namespace: UserNamespace
    ) async throws(SnapshotError) -> (lowers: [String], empty: String?) {
        let lowers = stack.lowers.map { "/m/\(id)/\($0)" } + (stack.image == nil ? [] : ["/m/\(id)/i"])
        return (lowers, state.withLock { $0.mapsPadding } ? "/m/\(id)/e" : nil)
    }
    func mount(_ image: SnapshotRecord.Image) async throws(SnapshotError) -> String {
        try attempt { state in
            state.mounts.append(image)
            return "/i/" + image.manifest.hex.prefix(4)
        }
    }
    func keepMounted(_ image: SnapshotRecord.Image) async throws(SnapshotError) {
        try attempt { $0.mounts.append(image) }
    }
    func usage(of image: SnapshotRecord.Image) async throws(SnapshotError) -> SnapshotRecord.Usage {
        try attempt { _ in .init(bytes: 77, inodes: 1) }
    }
    func release(_ image: SnapshotRecord.Image) async throws(SnapshotError) {
        try attempt { $0.released.append(image) }
    }
}

/// A service on a ledger in a directory of its own.
struct Rig {
    let directory: TemporaryDirectory
    let ledger: SnapshotLedger
    let host = ScriptedHost()
    let service: SnapshotService

    init(in directory: TemporaryDirectory? = nil, firstID: UInt64 = 1) throws {
        let directory = try directory ?? TemporaryDirectory(prefix: "snapshots")
        self.directory = directory
        ledger = try SnapshotLedger(path: directory.path + "/snapshots.sqlite", firstID: firstID)
        let time = Mutex<Int64>(1_700_000_000_000_000_000)
        service = SnapshotService(
            ledger: ledger, host: host, logger: Logger(label: "test") { _ in SwiftLogNoOpLogHandler() },
            skippedVerifiers: directory.path + "/verifiers",
            now: {
                time.withLock { time in
                    time += 1_000_000_001
                    return time
                }
            })
    }

    /// Records an image with three layers, and the labels containerd's image service gives its layers.
    /// - Parameters:
    ///   - content: its layers, if they do not follow from the seed.
    ///   - listed: the layers in its config, if they are others.
    func addImage(
        _ seed: UInt8, content: [UInt8]? = nil, listed: [UInt8]? = nil
    ) -> (manifest: Digest, labels: [[String: String]]) {
        let layers = (content ?? (1...3).map { seed &+ $0 }).map(digest)
        let manifest = digest(seed)
        let names = ChainID.all(of: listed?.map(digest) ?? layers)
        host.state.withLock {
            $0.images.insert(manifest)
            $0.chains[manifest] = ChainID.all(of: layers)
        }
        return (
            manifest,
            layers.enumerated().map { number, layer in
                [
                    "containerd.io/snapshot.ref": "\(names[number])",
                    "containerd.io/snapshot/cri.image-ref": "registry.test/app:\(seed)",
                    "containerd.io/snapshot/cri.manifest-digest": "\(manifest)",
                    "containerd.io/snapshot/cri.layer-digest": "\(layer)",
                ]
            }
        )
    }

    /// Records an OCI image with these layers that has an index; the labels of its layers, and their chain IDs.
    func addOCIImage(_ seed: UInt8, layers: [UInt8]) -> (labels: [[String: String]], chains: [Digest]) {
        let manifest = digest(seed)
        host.state.withLock { _ = $0.indexed.insert(manifest) }
        let chains = ChainID.all(of: layers.map(digest))
        return (
            zip(layers, chains).map { layer, chain in
                [
                    "containerd.io/snapshot.ref": "\(chain)",
                    "containerd.io/snapshot/cri.image-ref": "registry.test/app:\(seed)",
                    "containerd.io/snapshot/cri.manifest-digest": "\(manifest)",
                    "containerd.io/snapshot/cri.layer-digest": "\(digest(layer))",
                ]
            }, chains
        )
    }

    /// The name of a layer of `addImage(seed)`.
    func name(_ seed: UInt8, _ layer: Int) -> String {
        ChainID.all(of: (1...3).map { digest(seed &+ $0) })[layer].description
    }

    func digest(_ seed: UInt8) -> Digest {
        guard let digest = Digest(rawBytes: [UInt8](repeating: seed, count: 32)) else { fatalError("32 bytes") }
        return digest
    }

    /// Pulls an image as containerd would, which asks only for layers that it does not have; the name of the last layer.
    func pull(_ labels: [[String: String]]) async throws -> String {
        var parent = ""
        for (number, labels) in labels.enumerated() {
            if let name = labels["containerd.io/snapshot.ref"], Digest(name) != nil,
                (try? await ledger.record(name)) != nil
            {
                parent = name
                continue
            }
            do {
                _ = try await service.prepare("k8s.io/\(number)/extract", parent: parent, labels: labels)
                return "prepared"
            } catch let error as SnapshotError where error.code == .exists {
                parent = labels["containerd.io/snapshot.ref"] ?? ""
            }
        }
        return parent
    }
}
