internal import ChunkCore
internal import LinuxSystem

/// The images that containers run. chunkd tells the holders, which keep what is used.
struct ContainerUse {
    /// Limits that keep a report within a request of the control API.
    private static let limit: (running: Int, native: Int, snapshots: Int) = (384, 256, 4096)
    /// Time in which containerd mounts a new container, in nanoseconds.
    private static let startTime: Int64 = 15_000_000_000

    /// The chain IDs of their top layers, or the manifest digests of native images.
    let running: [String]
    /// The manifest digests of the native images that containerd has.
    let nativeImages: [String]

    /// A container that has ended keeps its snapshot, but not its mount. If `mounts` show no container at all, they may
    /// not be containerd's, and every snapshot counts.
    init(_ service: SnapshotService, mounts: [MountEntry]) async throws {
        let options: [Substring] = mounts.filter { $0.type == "overlay" }
            .flatMap { $0.superOptions.split(separator: ",") }
        let uppers: Set<Substring> = Set(options.filter { $0.hasPrefix("upperdir=") })
        func isMounted(_ record: SnapshotRecord) -> Bool {
            uppers.contains("upperdir=\(service.host.directory(of: record.id))/fs")
        }
        // The others are layers that are being unpacked.
        var containers: [SnapshotRecord] = try await service.ledger.uncommitted(limit: Self.limit.snapshots)
            .filter { LayerTarget($0.labels) == nil }
        if containers.contains(where: isMounted) {
            let start: Int64 = service.now() - Self.startTime
            containers.removeAll { $0.kind == .active && $0.created < start && !isMounted($0) }
        }
        var contents: Set<String> = []
        for parent in Set(containers.compactMap(\.parent)) {
            // containerd may have removed it meanwhile.
            let chain: [SnapshotRecord] = (try? await service.ledger.chain(parent)) ?? []
            if let image = chain.lazy.compactMap(\.image).first { contents.insert("\(image.content)") }
        }
        running = Array(contents.sorted().prefix(Self.limit.running))
        nativeImages = try await service.ledger.nativeImages().prefix(Self.limit.native).map { "\($0.manifest)" }
    }
}
