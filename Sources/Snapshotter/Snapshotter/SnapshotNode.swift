internal import ChunkModel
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
    private static let slowCall = Duration.seconds(120)
    private static let quickCall = Duration.seconds(10)

    /// Sends a request to chunkgate. Throws when it is refused: `exists` if the object exists already, `notFound` if it
    /// does not exist.
    @discardableResult
    private func ask(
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

    func removeDirectory(_ id: UInt64) async throws(SnapshotError) { try await ask(.removeSnapshot(id: id)) }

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

    // MARK: - Images

    func take(_ layer: LayerTarget) async throws(SnapshotError) -> TakenLayer {
        let image = SnapshotRecord.Image(manifest: layer.manifest, reference: layer.reference)
        // The node may still have an image that containerd was made to forget. Only a complete native one is taken.
        if try await isStranded(image) { return .undecided(reason: Self.absent) }
        do throws(SnapshotError) { return .mounted(try await takeHere(layer)) } catch {
            // The image is not here, or it is damaged. chunkd repairs a damaged one, since it fetches all parts again.
            logger.debug(
                "an image must be fetched", metadata: ["manifest": "\(layer.manifest)", "reason": "\(error)"])
        }
        switch await fetch(image, layer.layer) {
        case .mounted:
            do throws(SnapshotError) { return .mounted(try await takeHere(layer)) } catch {
                guard error.code == .notFound else { throw error }
                return .undecided(reason: "chunkd reports that it is mounted, but chunkgate has no such image")
            }
        case .ordinary: return .left
        case .unavailable(let reason): throw SnapshotError(.unavailable, "image \(layer.manifest): \(reason)")
        case .undecided(let reason): return .undecided(reason: reason)
        }
    }

    /// Mounts an image that is on the node, and says what the layer's snapshot shows. The gate checked the image's bytes
    /// against its digest when it took them in.
    private func takeHere(_ layer: LayerTarget) async throws(SnapshotError) -> SnapshotRecord.Image {
        var image = SnapshotRecord.Image(manifest: layer.manifest, reference: layer.reference)
        let missing: SnapshotError
        do throws(SnapshotError) {
            _ = try await mountHere(image)
            return image
        } catch { missing = error }
        guard missing.code == .notFound, let chain = layer.chain else { throw missing }
        let answer = try await ask(.openLayers(manifest: layer.manifest, chain: chain), within: Self.slowCall)
        guard case .reply(_, let layersAbove, _) = answer else { throw Self.unexpected }
        gate.hold(layer.manifest, chain: layersAbove == 0 ? chain : nil, isOrdinary: true)
        image.chain = chain
        return image
    }

    func match(_ chains: [Digest], with manifest: Digest) async throws(SnapshotError) -> ChainMatch {
        guard let last = chains.last, chains.count <= GateProtocol.maxNativeLayers else { return .wrong }
        let held: GateLink.Held? = gate.held[manifest]
        // The gate may be busy with another image for seconds, and a container's start must not wait for that.
        if held?.isOrdinary == false, held?.chain == last { return .whole }
        let answer = try await gate.ask(.checkChain(manifest: manifest, chains: chains), within: Self.slowCall)
        guard case .reply(let errno, let layersAbove, let message) = answer else { throw Self.unexpected }
        switch Int32(truncatingIfNeeded: errno) {
        case 0 where layersAbove == 0:
            gate.note(chain: last, of: manifest)
            return .whole
        case 0: return .part
        case EINVAL: return .wrong
        case ENOENT: throw SnapshotError(.notFound, "chunkgate: \(message)")
        default: throw SnapshotError(.unavailable, "chunkgate: \(message)")
        }
    }

    func mount(_ image: SnapshotRecord.Image) async throws(SnapshotError) -> MountedImage {
        do throws(SnapshotError) { return try await mountHere(image) } catch {
            logger.debug("an image must be fetched", metadata: ["image": "\(image.content)", "reason": "\(error)"])
        }
        let name = image.chain.map { "layers \($0) of image \(image.manifest)" } ?? "image \(image.manifest)"
        switch await fetch(image, nil) {
        case .mounted: return try await mountHere(image)
        case .ordinary: throw SnapshotError(.unavailable, "chunkd no longer provides \(name): see its log")
        case .unavailable(let reason): throw SnapshotError(.unavailable, "\(name): \(reason)")
        case .undecided(let reason):
            if let chain = image.chain, (try? await buildBase(chain)) != nil { return try await mountHere(image) }
            throw SnapshotError(.unavailable, "\(name) cannot be mounted without chunkd: \(reason)")
        }
    }

    /// Has the gate build an image from another one's lower layers. Nil unless those are complete.
    private func buildBase(_ chain: Digest) async throws(SnapshotError) -> GateProtocol.ImageInfo? {
        try await info(.openOrdinary(manifest: chain, mount: false))
    }

    func isStranded(_ image: SnapshotRecord.Image) async throws(SnapshotError) -> Bool {
        guard absence.isDeclared else { return false }
        var found = try await info(of: image)
        if found == nil, let chain = image.chain { found = try await buildBase(chain) }
        return found?.blobs.allSatisfy(\.graduated) != true
    }

    func keepMounted(_ image: SnapshotRecord.Image) async throws(SnapshotError) { _ = try await mountHere(image) }

    /// Has the gate mount what a snapshot shows, if that is on the node.
    private func mountHere(_ image: SnapshotRecord.Image) async throws(SnapshotError) -> MountedImage {
        let held = gate.held
        guard let chain = image.chain else {
            if held[image.manifest]?.isOrdinary == false {
                gate.hold(image.manifest)
                return place(of: image.manifest)
            }
            let answer = try await ask(
                .openImage(manifest: image.manifest, mount: true, blobCount: 0), within: Self.slowCall)
            let mounted = try mounted(answer, image.manifest)
            gate.hold(mounted.image)
            return mounted
        }
        if let known = held.first(where: { $0.value.isOrdinary && $0.value.chain == chain }) {
            gate.hold(known.key, isOrdinary: true)
            return place(of: known.key)
        }
        let mounted = try mounted(try await ask(.openChain(chain, mount: true), within: Self.slowCall), nil)
        gate.hold(mounted.image, chain: chain, isOrdinary: true)
        return mounted
    }

    /// - Parameter expected: the image that was asked for; nil if any may come.
    private func mounted(
        _ answer: GateProtocol.Event, _ expected: Digest?
    ) throws(SnapshotError) -> MountedImage {
        guard case .image(let info) = answer, info.manifest == expected ?? info.manifest, info.mounted else {
            throw Self.unexpected
        }
        return place(of: info.manifest)
    }

    private func place(of image: Digest) -> MountedImage {
        MountedImage(image: image, path: "\(stateDirectory)/gate/images/\(image.hex)/mnt")
    }

    private func fetch(_ image: SnapshotRecord.Image, _ firstLayer: Digest?) async -> AgentClient.Answer {
        let request: ContainerPullRequest = ContainerPullRequest(
            manifestDigest: image.manifest, reference: image.reference, firstLayer: firstLayer, chain: image.chain)
        if absence.isDeclared { return .undecided(Self.absent) }
        let answer = await Caller.waits { await probe.unlessSilent { await agent.pull(request) } }
        return answer ?? .undecided("chunkd does not respond")
    }

    private static let absent = "chunkd is not running on this node"

    /// Nil when the image is not on the node.
    private func info(_ question: GateProtocol.Request) async throws(SnapshotError) -> GateProtocol.ImageInfo? {
        guard let answer = try await askIfPresent(question) else { return nil }
        guard case .image(let info) = answer else { throw Self.unexpected }
        return info
    }

    private func info(of image: SnapshotRecord.Image) async throws(SnapshotError) -> GateProtocol.ImageInfo? {
        if let chain = image.chain { return try await info(.openChain(chain, mount: false)) }
        return try await info(.openImage(manifest: image.manifest, mount: false, blobCount: 0))
    }

    func usage(of image: SnapshotRecord.Image) async throws(SnapshotError) -> SnapshotRecord.Usage {
        guard let info = try await info(of: image) else { return .init() }
        return .init(
            bytes: info.bootstrapSize + info.blobs.reduce(0) { $0 + $1.residentBytes },
            inodes: UInt64(info.blobs.count + 1))
    }

    func release(_ image: SnapshotRecord.Image) async throws(SnapshotError) {
        guard let chain = image.chain else {
            _ = gate.release(image.manifest)
            return try await close(image.manifest)
        }
        // This process may not have used the image yet. It is released like the others.
        let answer: GateProtocol.Event? = try await askIfPresent(.openChain(chain, mount: false))
        if case .image(let info) = answer, gate.held[info.manifest] == nil {
            gate.hold(info.manifest, chain: chain, isOrdinary: true)
        }
    }

    private func close(_ image: Digest) async throws(SnapshotError) {
        try await askIfPresent(.closeImage(manifest: image))
    }

    /// How long an image is kept after containerd was told of it, which then adds a snapshot or mounts the image; and while
    /// containerd has not asked for the image's last layer.
    private static let (useTime, pullTime) = (Duration.seconds(5), Duration.seconds(300))

    func releaseOrdinary(but needed: [SnapshotRecord.Image]) async -> Bool {
        let now = ContinuousClock.now
        let held = gate.held.filter {
            $0.value.isOrdinary && ($0.value.chain != nil || now - $0.value.used > Self.pullTime)
        }
        if held.isEmpty { return true }
        var left = Set(held.keys)
        for image in needed {
            guard let chain = image.chain else { continue }
            let shown = held.filter { $0.value.chain == chain }.keys
            left.subtract(shown)
            guard shown.isEmpty, held[image.manifest] != nil else { continue }
            // The image that these layers came with has others that are not needed any more.
            do throws(SnapshotError) { left.remove(try await mount(image).image) } catch {
                left.remove(image.manifest)
                logger.warning("an image keeps layers without snapshots", metadata: ["error": "\(error)"])
            }
        }
        var isDone = true
        for image in left.sorted() {
            guard gate.release(image, unusedSince: now - Self.useTime) else {
                isDone = false
                continue
            }
            do throws(SnapshotError) { try await close(image) } catch {
                logger.warning(
                    "cannot release an image without snapshots", metadata: ["image": "\(image)", "error": "\(error)"])
            }
        }
        return isDone
    }
}
