import AgentTelemetry
import Catalogue
import ChunkCore
import Concurrency
import ControlAPI
import FetchScheduling
import Fetching
import ImageState
import Logging
import OCISpec
import RegistryClient
import Telemetry

/// The access traces that a mount has found.
package struct FoundTraces: Sendable {
    /// The trace that is attached to the image in its repository.
    var published: AccessTrace?
    /// The reason why it is unknown whether one is attached.
    package var error: (any Error)?
    /// Only looked for when there is no published trace.
    var learned: AccessTrace?
}

package typealias TraceLookup = Task<FoundTraces, Never>

/// Replays access traces: docs/internals/formats/image.md, "Access traces". Replays always run in the background, and a
/// mount never waits for them. If a trace cannot be fetched, its chunks only lose their head start.
@ImageActor
package final class TraceReplayer {
    /// Limit of the time to find and fetch a trace.
    private static let traceLookupLimit = Duration.seconds(10)

    private let dependencies: ImageDependencies
    private let finder: TraceFinder
    package let learner: TraceLearner
    package var isEnabled: Bool
    /// Access traces being looked for or replayed. A new replay replaces the image's last one instead of joining it.
    private var replays: [Digest: Task<Void, Never>] = [:]
    /// By image, what its trace says that a start reads and that may still be absent. A blob is missing if the trace
    /// cannot tell: a learned one may come from an earlier build.
    private(set) var tracedChunks: [Digest: (runs: [BlobKey: [Range<Int>]], isLearned: Bool)] = [:]

    package nonisolated init(
        _ dependencies: ImageDependencies, _ finder: TraceFinder, _ learner: TraceLearner, isEnabled: Bool
    ) {
        (self.dependencies, self.finder, self.learner) = (dependencies, finder, learner)
        self.isEnabled = isEnabled
    }

    /// Looks for the trace of an image that is about to be mounted; nil when none is wanted.
    package func lookForTrace(_ manifest: ResolvedManifest, known: GateProtocol.ImageInfo?) -> TraceLookup? {
        guard isEnabled, !manifest.keys.isEmpty else { return nil }
        // A long pull provides its lower layers first, and its containers are still to come.
        if let known, manifest.request.inheritedLayers == nil || known.blobs.count >= manifest.keys.count {
            // A mounted image has readers already, so a replay has been done or is too late. A complete image needs
            // none.
            if known.mounted || known.blobs.allSatisfy({ $0.residentCount == $0.chunkCount }) { return nil }
        }
        return Task { [finder] in
            var found: FoundTraces = FoundTraces()
            do {
                found.published = try await withTimeout(Self.traceLookupLimit) { try await finder.trace(of: manifest) }
            } catch { found.error = error }
            if found.published == nil, !Task.isCancelled { found.learned = await learner.find(for: manifest) }
            return found
        }
    }

    /// Fetches the chunks that the trace names, once the trace is here, and learns from the image's readers.
    /// - Parameters:
    ///   - isComplete: all chunks are resident, so a learned trace has nothing to fetch.
    ///   - isSpaceLow: a learned trace is not replayed, since it could take the space that readers need.
    package func replay(
        _ lookup: TraceLookup, _ manifest: ResolvedManifest, _ blobs: [BlobParts], isComplete: Bool, isSpaceLow: Bool
    ) {
        stop(manifest.digest)
        let indexes: [ChunkIndex] = blobs.map(\.description.layout.index)
        let rules: LearnedTrace? =
            isComplete && learner.pulledLayers(of: manifest).isEmpty
            ? nil
            : (try? manifest.traceBlobs()).map { named in
                // A manifest that misstates the size of a chunk index must not lead to a chunk that does not exist.
                let blobs: [AccessTrace.Blob] = zip(named, indexes).map { .init(digest: $0.digest, chunks: $1.count) }
                return LearnedTrace(image: manifest.digest, blobs: blobs) { indexes[$0][$1].size }
            }
        if let rules { learner.start(manifest, rules, lookup) }
        replays[manifest.digest] = Task {
            let outcome = await runReplay(lookup, manifest, isSpaceLow || isComplete ? nil : rules)
            dependencies.metrics.traces.replays[outcome.rawValue].increment()
            // A cancelled replay was already removed from `replays`, and another one may be in its place.
            if !Task.isCancelled { replays[manifest.digest] = nil }
        }
    }

    package func stop(_ digest: Digest) {
        replays.removeValue(forKey: digest)?.cancel()
        tracedChunks[digest] = nil
        learner.stop(digest)
    }

    package func stopAll() {
        for digest in replays.keys { stop(digest) }
        learner.stopAll()
    }

    /// - Parameter rules: nil when a learned trace is not to be replayed.
    private func runReplay(
        _ lookup: TraceLookup, _ manifest: ResolvedManifest, _ rules: LearnedTrace?
    ) async -> TraceMetrics.Outcome {
        let image = "\(manifest.reference)"
        let found: FoundTraces = await withTaskCancellationHandler {
            await lookup.value
        } onCancel: {
            lookup.cancel()
        }
        if Task.isCancelled { return .stopped }
        if let error = found.error {
            let reason =
                (error as? RegistryError)?.reason ?? (error is CancellationError ? "deadline" : "invalid_document")
            dependencies.metrics.traces.errors[reason].increment()
            dependencies.logger.info(
                "access trace not replayed",
                metadata: ["image": "\(image)", "reason": "\(reason)", "error": "\(error)"])
        }
        guard let trace = found.published ?? found.learned.flatMap({ rules?.trace(of: $0.runs) }) else {
            if found.error != nil { return .failed }
            dependencies.logger.debug("the image has no access trace", metadata: ["image": "\(image)"])
            return .absent
        }
        let isLearned: Bool = found.published == nil
        let keys = manifest.keys
        var traced: [BlobKey: [Range<Int>]] = isLearned ? [:] : keys.reduce(into: [:]) { $0[$1] = [] }
        for run in trace.runs { traced[keys[run.blob], default: []].append(run.chunks) }
        tracedChunks[manifest.digest] = (traced, isLearned)
        let outcome = await dependencies.fetchQueue.replay(
            trace.runs.map { .init(keys[$0.blob], $0.chunks) }, isLearned: isLearned)
        if Task.isCancelled { return .stopped }
        if outcome.failed == 0 { tracedChunks[manifest.digest]?.runs = traced.mapValues { _ in [] } }
        dependencies.metrics.events.note(
            .traceReplayed, image,
            "\(outcome.asked) of \(trace.chunkCount) chunks were not cached and were requested"
                + (isLearned ? ", by a learned trace" : ""))
        dependencies.logger.info(
            isLearned ? "learned access trace replayed" : "access trace replayed",
            metadata: [
                "image": "\(image)", "chunks": "\(trace.chunkCount)", "asked": "\(outcome.asked)",
                "failed": "\(outcome.failed)",
            ])
        return isLearned ? .learned : .replayed
    }
}
