import ChunkCore
@testable import Snapshotter
import Synchronization

extension ScriptedHost {
    func endPull(of manifest: Digest) async {}
    func canRemoveRecords(of process: Int32) async -> Bool { false }
    func removeRecord(_ name: String, from caller: ContainerdCaller) async throws(SnapshotError) {}

    func take(_ layer: LayerTarget) async throws(SnapshotError) -> TakenLayer {
        if let failure = state.withLock({ $0.takeFailure }) { throw failure }
        if state.withLock({ $0.isStalled }) {
            state.withLock { $0.stalledPulls += 1 }
            // Hundreds of pulls wait here at once, so each looks only four times a second.
            for _ in 0..<240 where state.withLock({ $0.isStalled }) { try? await Task.sleep(for: .milliseconds(250)) }
        }
        if state.withLock({ $0.isSlow }) {
            // A slow pull, which the caller's departure ends early.
            let hasLeft = await Caller.waits { (try? await Task.sleep(for: .seconds(10))) == nil }
            state.withLock { $0.hasSeenLeaving = hasLeft }
        }
        return try attempt { state in
            if let layer = layer.layer { state.layers.append(layer) }
            if state.isUndecided { return .undecided(reason: "registry away") }
            var image = SnapshotRecord.Image(manifest: layer.manifest, reference: layer.reference)
            if state.indexed.contains(layer.manifest) {
                image.chain = layer.chain
            } else if !state.images.contains(layer.manifest) {
                return .left
            }
            state.mounts.append(image)
            return .mounted(image)
        }
    }
}
