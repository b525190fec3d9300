import AgentTelemetry
import ChunkCore

extension ImageTable {
    /// The images that a container runs or that are mounted. The gate reports all that containerd has as mounted.
    package func inUse(among all: [GateProtocol.ImageInfo], _ dependencies: ImageDependencies) async -> Set<Digest> {
        let running = Set(dependencies.metrics.snapshots.running.compactMap { Digest($0) })
        let native = Set(dependencies.metrics.snapshots.nativeImages.compactMap { Digest($0) })
        if !running.isEmpty { await readListings(dependencies) }
        let used = all.filter { info in
            guard info.mounted else { return false }
            // The path of an image that is only pulled is a view, and not its mount point.
            if info.path.hasSuffix("/mnt"), !native.contains(info.manifest) { return true }
            return running.contains(info.manifest) || !running.isDisjoint(with: states.topChains(of: info.manifest))
        }
        return Set(used.map(\.manifest))
    }
}
