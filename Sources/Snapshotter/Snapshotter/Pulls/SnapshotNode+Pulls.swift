internal import ChunkCore
internal import Logging

/// Has chunkd fetch the images that are not on the node.
extension SnapshotNode {
    var isAgentAbsent: Bool { absence.isDeclared }

    func endPull(of manifest: Digest) async {
        // If the request fails, the gate removes the layers within ten minutes.
        _ = try? await ask(.endPull(manifest: manifest), within: Self.slowCall)
    }

    func canRemoveRecords(of process: Int32) async -> Bool {
        do throws(SnapshotError) { try await ask(.removeRecord(process: UInt32(clamping: process), nil)) } catch {
            logger.warning(
                "containerd's socket cannot be reached, so a slow pull may delay other containers",
                metadata: ["error": "\(error)"])
            return false
        }
        return true
    }

    func removeRecord(_ name: String, from caller: ContainerdCaller) async throws(SnapshotError) {
        let record: GateProtocol.ContainerdRecord? = Digest(name).flatMap {
            GateProtocol.ContainerdRecord(namespace: caller.namespace, snapshotter: caller.snapshotter, chain: $0)
        }
        guard let record else {
            throw SnapshotError(.invalid, "containerd has sent an invalid namespace or plugin name")
        }
        try await ask(.removeRecord(process: UInt32(clamping: caller.process), record), within: Self.slowCall)
    }

    /// What the caller's lease says about its pull. Nil if that cannot be found out.
    func lease(of caller: ContainerdCaller) async -> LayerReuse.Lease? {
        guard let id = caller.lease, let lease = GateProtocol.ContainerdLease(namespace: caller.namespace, id: id)
        else { return nil }
        do throws(SnapshotError) {
            let request: GateProtocol.Request = .findLease(process: UInt32(clamping: caller.process), lease)
            guard case .reply(_, let nanoseconds, let text) = try await ask(request, within: Self.slowCall)
            else { return nil }
            let words: [String] = text.split(separator: " ").map { String($0) }
            return LayerReuse.Lease(
                beganAt: Double(nanoseconds) * 1e-9, manifest: words.first, repositories: Array(words.dropFirst()))
        } catch {
            logger.info("cannot tell when a pull began", metadata: ["error": "\(error)"])
            return nil
        }
    }

    func take(_ layer: LayerTarget) async throws(SnapshotError) -> TakenLayer {
        let image = SnapshotRecord.Image(manifest: layer.manifest, reference: layer.reference)
        // The node may still have an image that containerd was made to forget. Only a complete native one is taken.
        if isAgentAbsent, try await !isComplete(image) { return .undecided(reason: Self.absent) }
        do throws(SnapshotError) { return .mounted(try await takeHere(layer)) } catch {
            // The image is not here, or it is damaged. chunkd repairs a damaged one, since it fetches all parts again.
            logger.debug(
                "an image must be fetched", metadata: ["manifest": "\(layer.manifest)", "reason": "\(error)"])
        }
        switch await fetch(image, firstLayer: layer.layer, from: layer.chain) {
        case .mounted:
            do throws(SnapshotError) { return .mounted(try await takeHere(layer)) } catch {
                guard error.code == .notFound else { throw error }
                return .undecided(reason: "chunkd reports that it is mounted, but chunkgate has no such image")
            }
        case .oci: return .left
        case .noSpace: throw .noSpace
        case .cancelled: throw .cancelled
        case .unavailable(let reason): throw SnapshotError(.unavailable, "image \(layer.manifest): \(reason)")
        case .undecided(let reason): return .undecided(reason: reason)
        }
    }

    /// Says what the layer's snapshot shows, if its image is on the node. The gate checked the image's bytes against its
    /// digest when it took them in.
    private func takeHere(_ layer: LayerTarget) async throws(SnapshotError) -> SnapshotRecord.Image {
        var image = SnapshotRecord.Image(manifest: layer.manifest, reference: layer.reference)
        do throws(SnapshotError) { try await keepMounted(image) } catch {
            guard error.code == .notFound, layer.chain != nil else { throw error }
            image.chain = layer.chain
            try await findLayer(image)
        }
        return image
    }

    private func fetch(
        _ image: SnapshotRecord.Image, firstLayer: Digest? = nil, from lowest: Digest? = nil
    ) async -> AgentClient.Answer {
        let request = ContainerPullRequest(
            manifestDigest: image.manifest, reference: image.reference, firstLayer: firstLayer, chain: image.chain,
            fromChain: lowest)
        if absence.isDeclared { return .undecided(Self.absent) }
        let answer = await Caller.waits { await probe.unlessSilent { await agent.pull(request) } }
        return answer ?? .undecided("chunkd does not respond")
    }

    /// Fetches what containerd already has snapshots of, and so would not unpack.
    func fetchAgain(_ image: SnapshotRecord.Image, from lowest: Digest? = nil) async throws(SnapshotError) {
        let name = lowest.map { "layer \($0) of image \(image.manifest)" } ?? "image \(image.manifest)"
        switch await fetch(image, from: lowest) {
        case .mounted: return
        case .noSpace: throw .noSpace
        case .cancelled: throw .cancelled
        case .oci: throw SnapshotError(.unavailable, "chunkd no longer provides \(name): see its log")
        case .unavailable(let reason): throw SnapshotError(.unavailable, "\(name): \(reason)")
        case .undecided(let reason):
            throw SnapshotError(.unavailable, "\(name) cannot be mounted without chunkd: \(reason)")
        }
    }

    private static let absent = "chunkd is not running on this node"
}
