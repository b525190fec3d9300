internal import ChunkCore
internal import Concurrency
internal import LinuxSystem
internal import Logging

/// The layers that containerd asks for during a pull.
extension SnapshotService {
    /// Notes a layer that chunkd provides as committed, under the name that containerd will look for. False when containerd
    /// has to unpack the layer.
    func takeLayer(
        _ target: LayerTarget, parent: String, _ labels: [String: String]
    ) async throws -> Bool {
        let ancestors: [SnapshotRecord] = parent.isEmpty ? [] : try await ledger.chain(parent)
        guard let image = try await image(of: target, above: ancestors.first) else { return false }
        if image.chain == nil { try await names.checkNew(target.name, above: ancestors, image) }
        // The lower layers of a native image show files that their names do not commit to.
        if image.chain != nil, ancestors.contains(where: { $0.nativeImage != nil }) { return false }
        var record = SnapshotRecord(
            name: target.name, parent: parent.isEmpty ? nil : parent, kind: .committed, created: now(), labels: labels)
        record.image = image
        var isNew: Bool = true
        do { record = try await ledger.add(record).0 } catch let error as SnapshotError where error.code == .exists {
            // The layer was pulled before, or in another of containerd's namespaces.
            let earlier: [SnapshotRecord] = try await ledger.chain(target.name)
            guard let first = earlier.first, first.image != nil, first.isLayer == record.isLayer,
                first.parent == record.parent, try await !names.isWrong(earlier)
            else { return false }
            (record.id, isNew) = (first.id, false)
        }
        do throws(SnapshotError) {
            try await LayerStack(records: [record] + ancestors, host: host).addFirst(isRestored: false)
        } catch {
            logger.warning(
                "containerd unpacks a layer that chunkd cannot mount",
                metadata: ["reference": "\(target.reference)", "layer": "\(target.name)", "error": "\(error)"])
            counters.noteUnpacked(target, because: error.message)
            if isNew { await tolerating("cannot remove an unusable layer") { try await remove(target.name) } }
            return false
        }
        counters.count { $0.skippedLayers += 1 }
        return true
    }

    /// Delays or fails a pull whose image could be read only with the credentials of other pulls, which may expire.
    func checkReuse(of record: SnapshotRecord) async throws(SnapshotError) {
        guard let image = record.image, let reason = await reuse?.objection(to: record.name, of: image) else { return }
        if reason == SnapshotError.cancelled.message { throw .cancelled }
        do throws(SnapshotError) {
            if try await record.isLayer ? host.mountLayers([record.id]) : host.isComplete(image) { return }
        } catch { if error.code != .notFound { throw error } }
        throw SnapshotError(.unavailable, "the layer is incomplete, and \(reason)")
    }

    /// What chunkd provides for a layer. Nil when containerd has to unpack it.
    private func image(of target: LayerTarget, above below: SnapshotRecord?) async throws -> SnapshotRecord.Image? {
        guard let below else { return try await take(target) }
        if let native = below.image, native.chain == nil, native.manifest == target.manifest {
            return SnapshotRecord.Image(manifest: target.manifest, reference: target.reference)
        }
        // The layer below was unpacked for this very image, so the image was left to containerd already.
        if below.image == nil, LayerTarget(below.labels)?.manifest == target.manifest { return nil }
        do throws(SnapshotError) { return try await take(target) } catch {
            if error == .cancelled { return nil }
            if error == .noSpace { throw error }
            // The parent came with another image, so containerd may be able to pull this one without chunkd.
            logger.warning(
                "containerd unpacks an image that chunkd cannot mount",
                metadata: ["reference": "\(target.reference)", "error": "\(error)"])
            return nil
        }
    }

    /// A layer is reported as present only if its image can be mounted, since containerd does not ask again.
    private func take(_ target: LayerTarget) async throws(SnapshotError) -> SnapshotRecord.Image? {
        switch try await host.take(target) {
        case .mounted(let image): return image
        case .left: return nil
        case .undecided(let reason):
            counters.count { $0.undecidedLayers += 1 }
            logger.warning(
                "cannot tell whether an image is a native image: containerd unpacks it",
                metadata: ["reference": "\(target.reference)", "reason": "\(reason)"])
            return nil
        }
    }
}
