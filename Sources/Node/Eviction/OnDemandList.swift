import ChunkCore
import Concurrency
import Foundation
import Glibc
import ImageState
import LinuxSystem
import Prefetching

/// Keeps `Hydrator.onDemand` in `agent/on-demand.json`, since mounts outlive the agent.
@ImageActor
final class OnDemandList {
    private let path: String
    private let dependencies: ImageDependencies
    private let hydrator: Hydrator
    private let restoring: Task<Void, Never>
    private var saving: Task<Void, Never>?

    nonisolated init(stateDirectory: String, _ dependencies: ImageDependencies, _ hydrator: Hydrator) {
        let path = stateDirectory + "/agent/on-demand.json"
        self.path = path
        self.dependencies = dependencies
        self.hydrator = hydrator
        restoring = Task { @ImageActor in
            let images = await dependencies.disk.run { Self.read(path) }
            hydrator.onDemand = images
            for image in images { hydrator.stop(image) }
        }
    }

    /// The images of a list that cannot be read are hydrated if they fit.
    private nonisolated static func read(_ path: String) -> Set<Digest> {
        tolerating("cannot read the list of images that are read on demand", mayBeMissing: true) {
            let bytes = try File(path: path, flags: O_RDONLY | O_NOFOLLOW).contents(limit: 8 << 20)
            return try JSONDecoder().decode(Set<Digest>.self, from: Data(bytes))
        } ?? []
    }

    /// Call it before `Hydrator.onDemand` is changed or relied on.
    func awaitRestore() async { await restoring.value }

    /// Calls run in order, so that an older list cannot replace a newer one.
    func save() async {
        let call = Task { [earlier = saving] in
            await earlier?.value
            await tolerating("cannot save the list of images that are read on demand") { () async throws -> Void in
                let bytes = Array(try JSONEncoder().encode(hydrator.onDemand))
                try await dependencies.disk.run { [path] in try Directory.replaceFile(path, bytes, mode: 0o600) }
            }
        }
        saving = call
        await call.value
    }
}
