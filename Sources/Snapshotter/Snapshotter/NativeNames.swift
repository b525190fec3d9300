internal import ChunkCore
internal import Concurrency
internal import LinuxSystem

/// Ties the snapshots of native images to their content: docs/internals/formats/containerd.md, "Names".
///
/// containerd takes a snapshot's name from the image's config, which the image's author wrote, and uses that snapshot
/// for every image that names it. It verifies only what it unpacks itself. Thread-safe.
struct NativeNames: Sendable {
    let ledger: SnapshotLedger
    let host: any SnapshotHost

    /// Throws, and releases the image unless other snapshots have it, if the layer's name does not follow from it.
    func checkNew(_ name: String, above ancestors: [SnapshotRecord], _ image: SnapshotRecord.Image) async throws {
        guard try await match([name] + ancestors.map(\.name), image) == .wrong else { return }
        // The image may be mounted for someone else too, and the refusal matters more than the release.
        if try await !ledger.hasSnapshots(of: image) {
            await tolerating("cannot release a mislabelled image") { try await host.release(image) }
        }
        throw SnapshotError(
            .invalid,
            "image \(image.reference) is mislabelled: rootfs.diff_ids in its config does not match its layers; "
                + "build it again with chunkctl image build")
    }

    /// Throws unless a container may start on the first of these snapshots, which stands for the image.
    func checkParent(_ chain: [SnapshotRecord], _ image: SnapshotRecord.Image) async throws {
        let name: String = chain.first?.name ?? ""
        switch try await match(chain.map(\.name), image) {
        case .whole: return
        case .part:
            throw SnapshotError(
                .precondition, "snapshot \(name) is a lower layer of a native image, and has no files of its own")
        case .wrong:
            throw SnapshotError(
                .precondition,
                "snapshot \(name) has the files of the mislabelled image \(image.reference), which an earlier "
                    + "version of chunkd accepted: drain the node, run crictl rmi --prune, and uncordon it")
        }
    }

    /// Whether a snapshot stands for a native image under a name that does not follow from it.
    func isWrong(_ chain: [SnapshotRecord]) async throws -> Bool {
        guard let image = chain.first?.image, image.chain == nil else { return false }
        return try await match(chain.map(\.name), image) == .wrong
    }

    /// - Parameter names: of a snapshot and its ancestors, nearest first.
    private func match(_ names: [String], _ image: SnapshotRecord.Image) async throws(SnapshotError) -> ChainMatch {
        // containerd commits the layers that it unpacks as NAMESPACE/NUMBER/CHAIN-ID.
        let chains: [Digest] = names.reversed().compactMap { Digest(String($0.split(separator: "/").last ?? "")) }
        guard chains.count == names.count, names.first.flatMap({ Digest($0) }) != nil else { return .wrong }
        return try await host.match(chains, with: image.manifest)
    }
}
