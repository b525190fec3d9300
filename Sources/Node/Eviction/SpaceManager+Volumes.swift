import Catalogue
import ChunkCore
import Fetching
import ImageState
import LinuxSystem
import OCISpec
import RegistryClient
import Settings

// The kubelet cannot remove a volume's data, and charges no pod for it. So it would evict other pods if a volume took the
// disk below its threshold: docs/operate/storage.md, "Reserved space".
extension SpaceManager {
    /// While `body` runs, the image gets only the space that a volume may take.
    package func asVolume<Value: Sendable>(
        _ image: Digest?, _ body: nonisolated(nonsending) () async throws -> Value
    ) async throws -> Value {
        guard let image else { return try await body() }
        reservations.volumes.append(image)
        defer { if let index = reservations.volumes.firstIndex(of: image) { reservations.volumes.remove(at: index) } }
        return try await body()
    }

    /// Throws `noSpace` before a download, if even the compressed size of the missing tar layers does not fit.
    package func requireRoom(forArchivesOf manifest: ResolvedManifest, named name: String) async throws {
        let missing = manifest.missingDiffIDs.filter { !evictor.table.states.has(.name($0.diffID)) }
        let bytes = missing.reduce(0) { $0 + min($1.descriptor.size, SpaceLedger.maxSize) }
        try await requireRoom(for: bytes, ifVolume: manifest.digest, named: name)
    }

    /// Throws `noSpace` if the image is a volume that may not download these bytes.
    package func requireRoom(for bytes: UInt64, ifVolume image: Digest, named name: String) async throws {
        guard reservations.volumes.contains(image) else { return }
        let lacking = try await admitVolume(of: bytes, mayEvict: true) { 0 }
        if lacking > 0 { throw refusal(of: name, size: bytes, lacking: lacking, isVolume: true) }
    }

    /// Runs `allocate` if a volume may take these bytes. Returns the bytes that are lacking, or the result of `allocate`.
    func admitVolume(of size: UInt64, mayEvict: Bool, _ allocate: () async throws -> UInt64) async throws -> UInt64 {
        var lacking = try await shortfall(forVolumeOf: size)
        if lacking > 0, lacking != GateProtocol.exceedsDisk, mayEvict, await beginEvicting() {
            defer { isEvicting = false }
            _ = await dropLeftovers()
            lacking = try await shortfall(forVolumeOf: size)
            if lacking > 0, try await evictAnything(lacking) >= lacking {
                lacking = try await awaitRelease { try await shortfall(forVolumeOf: size) }
            }
        }
        guard lacking == 0 else { return lacking }
        reservations.admittedBytes += size
        defer { reservations.admittedBytes -= size }
        return try await allocate()
    }

    /// The caller must act on the result without suspending, so that two volumes do not count on the same space.
    private func shortfall(forVolumeOf size: UInt64) async throws -> UInt64 {
        guard size > 0, quota.minFreePercent > 0 else { return 0 }
        func shortfall(reclaimable: UInt64) async throws -> UInt64 {
            let earlier = reservations.admittedBytes
            let space = try await measure()
            guard size < space.total else { return GateProtocol.exceedsDisk }
            let promised = max(earlier, reservations.admittedBytes) + downloads.unwritten(on: space)
            let wanted = SpaceMarks.floorForVolumes(space, minFreePercent: quota.minFreePercent) + promised + size
            return wanted - min(wanted, space.free + reclaimable)
        }
        let lacking = try await shortfall(reclaimable: 0)
        if lacking == 0 || lacking == GateProtocol.exceedsDisk { return lacking }
        return try await shortfall(reclaimable: try await reclaimableByKubelet())
    }

    /// The bytes of containerd's unused images. The kubelet removes them only when space is short, and before any pod.
    private func reclaimableByKubelet() async throws -> UInt64 {
        let all = try await dependencies.gate.list()
        let staying = await evictor.table.inUse(among: all, dependencies).union(evictor.preheat.images)
            .union(evictor.kept.shares).union(await evictor.recorder.images().filter(\.isPinned).map(\.manifest))
        func goes(_ info: GateProtocol.ImageInfo) -> Bool { info.mounted && !staying.contains(info.manifest) }
        var alone: [UInt32: UInt64] = [:]
        for blob in all.filter(goes).flatMap(\.blobs) { alone[blob.handle] = blob.residentBytes }
        for blob in all.filter({ !goes($0) }).flatMap(\.blobs) { alone[blob.handle] = nil }
        return alone.values.reduce(0, +)
    }
}
