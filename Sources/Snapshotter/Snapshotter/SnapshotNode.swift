internal import ChunkCore
internal import Glibc
internal import Logging

/// Gets directories and mounts for containerd's snapshots from chunkgate. chunkd only fetches images that are not on
/// the node. Paths are made from numbers and digests, and never taken from an answer. Thread-safe.
struct SnapshotNode: SnapshotHost {
    let gate: GateLink
    let agent: AgentClient
    let probe: AgentProbe
    let absence: AgentAbsence
    let stateDirectory: String
    let logger: Logger

    /// Time limits. Mounts and removals wait for the gate's disk. All other calls are answered from memory.
    static let slowCall = Duration.seconds(120)
    private static let quickCall = Duration.seconds(10)

    /// Sends a request to chunkgate. Throws when it is refused: `exists` if the object exists already, `notFound` if it
    /// does not exist.
    @discardableResult
    func ask(
        _ question: GateProtocol.Request, within limit: Duration = quickCall
    ) async throws(SnapshotError) -> GateProtocol.Event {
        let answer = try await gate.ask(question, within: limit)
        guard case .reply(let errno, _, let message) = answer, errno != 0 else { return answer }
        let code: SnapshotError.Code =
            switch Int32(truncatingIfNeeded: errno) {
            case EEXIST: .exists
            case ENOENT: .notFound
            default: .unavailable
            }
        throw SnapshotError(code, "chunkgate: \(message)")
    }

    /// Asks about an image. Nil when it is not on the node.
    @discardableResult
    private func askIfPresent(_ question: GateProtocol.Request) async throws(SnapshotError) -> GateProtocol.Event? {
        do { return try await ask(question, within: Self.slowCall) } catch  where error.code == .notFound { return nil }
    }

    private static let unexpected: SnapshotError = SnapshotError(.unavailable, "chunkgate sent an unexpected response")

    // MARK: - Directories

    func directory(of id: UInt64) -> String { "\(stateDirectory)/gate/snapshots/\(id)" }

    func makeDirectory(
        _ id: UInt64, like: GateProtocol.SnapshotLike, in namespace: UserNamespace?
    ) async throws(SnapshotError) -> MadeDirectory {
        let answer = try await gate.ask(
            .makeSnapshot(id: id, like: like, namespace: namespace), within: Self.quickCall)
        guard case .reply(let errno, let value, let message) = answer else { throw Self.unexpected }
        // ENOENT means that the model (`like`) is gone. This is not `notFound`, since containerd did not ask for the
        // model by name.
        guard errno == 0 || errno == UInt32(EEXIST) else {
            throw SnapshotError(.unavailable, "chunkgate: \(message)")
        }
        return MadeDirectory(isNew: errno == 0, isShifted: value == 1)
    }

    func seal(of id: UInt64) async throws(SnapshotError) -> UInt64? {
        do throws(SnapshotError) {
            let answer = try await ask(.makeSnapshot(id: id, like: .snapshot(id)), within: Self.slowCall)
            guard case .reply(_, let value, _) = answer else { throw Self.unexpected }
            return value
        } catch  where error.code == .exists { return nil }
    }

    func removeDirectory(_ id: UInt64) async throws(SnapshotError) {
        try await ask(.removeSnapshot(id: id), within: Self.slowCall)
    }

    func awaitDeletion() async throws(SnapshotError) { try await ask(.awaitDeletion, within: Self.slowCall) }

    func usage(of id: UInt64) async throws(SnapshotError) -> SnapshotRecord.Usage {
        let answer = try await ask(.snapshotUsage(id: id), within: Self.slowCall)
        guard case .snapshotUsage(_, let bytes, let inodes) = answer else { throw Self.unexpected }
        return .init(bytes: bytes, inodes: inodes)
    }

    func directories() async throws(SnapshotError) -> [UInt64] {
        var all: [UInt64] = []
        while true {
            let answer = try await ask(.listSnapshots(after: all.last ?? 0), within: Self.slowCall)
            guard case .snapshots(let ids) = answer else { throw Self.unexpected }
            all += ids
            guard ids.count == GateProtocol.maxListedSnapshots else { return all }
        }
    }

    // MARK: - Layers

    func directory(ofLayer id: UInt64) -> String { "\(stateDirectory)/gate/lower/\(id)/fs" }

    func findLayer(_ image: SnapshotRecord.Image) async throws(SnapshotError) {
        try await ask(.findLayer(manifest: image.manifest, chain: image.content), within: Self.slowCall)
    }

    func addLayer(_ layer: GateProtocol.SnapshotLayer) async throws(SnapshotError) {
        try await ask(.addLayer(layer), within: Self.slowCall)
    }

    func fetchLayers(of image: SnapshotRecord.Image, from lowest: Digest) async throws(SnapshotError) {
        try await fetchAgain(image, from: lowest)
    }

    func mountLayers(_ ids: [UInt64]) async throws(SnapshotError) -> Bool {
        guard case .reply(_, let incomplete, _) = try await ask(.mountLayers(ids), within: Self.slowCall) else {
            throw Self.unexpected
        }
        return incomplete == 0
    }

    // MARK: - Overlays

    var viewsDirectory: String { "\(stateDirectory)/gate/views" }

    func migrate(_ stack: GateProtocol.Stack, mayWait: Bool) async throws(SnapshotError) -> Bool {
        let answer = try await ask(.migrateSnapshots(stack, mayWait: mayWait), within: Self.slowCall)
        guard case .reply(_, let value, _) = answer else { throw Self.unexpected }
        return value == 1
    }

    func padding(below ids: [UInt64]) async throws(SnapshotError) -> OverlayPadding {
        // ENOENT is not `notFound`, which to containerd would mean that the snapshot does not exist.
        let answer = try await gate.ask(.mountLayers(ids), within: Self.slowCall)
        guard case .reply(let errno, _, let message) = answer else { throw Self.unexpected }
        guard errno == 0 else { throw SnapshotError(.unavailable, "chunkgate: \(message)") }
        let counts = message.split(separator: " ").compactMap { UInt16($0) }.map { Int($0) }
        return OverlayPadding(
            directory: "\(stateDirectory)/gate/empty", needed: counts.first ?? 0, uniform: counts.last ?? 0)
    }

    func map(
        _ stack: GateProtocol.Stack, for id: UInt64, in namespace: UserNamespace
    ) async throws(SnapshotError) -> (lowers: [String], empty: String?) {
        let answer = try await ask(
            .mapLayers(id: id, lowers: stack.lowers, namespace: namespace, image: stack.image), within: Self.slowCall)
        guard case .reply(_, let hasEmpty, _) = answer else { throw Self.unexpected }
        let names: [String] = stack.lowers.map { "\($0)/fs" } + (stack.image.map { ["\($0.hex)/mnt"] } ?? [])
        let parent = directory(of: id) + "/l/"
        return (names.map { parent + $0 }, hasEmpty == 1 ? parent + "empty/all" : nil)
    }

    // MARK: - Native images

    func match(_ chains: [Digest], with manifest: Digest) async throws(SnapshotError) -> ChainMatch {
        guard !chains.isEmpty, chains.count <= GateProtocol.maxNativeLayers else { return .wrong }
        let answer = try await gate.ask(.checkChain(manifest: manifest, chains: chains), within: Self.slowCall)
        guard case .reply(let errno, let layersAbove, let message) = answer else { throw Self.unexpected }
        switch Int32(truncatingIfNeeded: errno) {
        case 0: return layersAbove == 0 ? .whole : .part
        case EINVAL: return .wrong
        case ENOENT: throw SnapshotError(.notFound, "chunkgate: \(message)")
        default: throw SnapshotError(.unavailable, "chunkgate: \(message)")
        }
    }

    func mount(_ image: SnapshotRecord.Image) async throws(SnapshotError) -> String {
        do throws(SnapshotError) { try await keepMounted(image) } catch {
            logger.debug("an image must be fetched", metadata: ["image": "\(image.manifest)", "reason": "\(error)"])
            try await fetchAgain(image)
            try await keepMounted(image)
        }
        return "\(stateDirectory)/gate/images/\(image.manifest.hex)/mnt"
    }

    func keepMounted(_ image: SnapshotRecord.Image) async throws(SnapshotError) {
        let answer = try await ask(
            .openImage(manifest: image.manifest, mount: true, blobCount: 0), within: Self.slowCall)
        guard case .image(let info) = answer, info.manifest == image.manifest, info.mounted else {
            throw Self.unexpected
        }
    }

    /// Nil when the image is not on the node.
    private func info(of image: SnapshotRecord.Image) async throws(SnapshotError) -> GateProtocol.ImageInfo? {
        guard let answer = try await askIfPresent(.openImage(manifest: image.manifest, mount: false, blobCount: 0))
        else { return nil }
        guard case .image(let info) = answer else { throw Self.unexpected }
        return info
    }

    func isComplete(_ image: SnapshotRecord.Image) async throws(SnapshotError) -> Bool {
        try await info(of: image)?.blobs.allSatisfy(\.fullyCached) == true
    }

    func usage(of image: SnapshotRecord.Image) async throws(SnapshotError) -> SnapshotRecord.Usage {
        guard let info = try await info(of: image) else { return .init() }
        return .init(
            bytes: info.blobs.reduce(info.bootstrapSize) { $0 + $1.rawSize }, inodes: UInt64(info.blobs.count + 1))
    }

    func release(_ image: SnapshotRecord.Image) async throws(SnapshotError) {
        try await askIfPresent(.closeImage(manifest: image.manifest))
    }
}
