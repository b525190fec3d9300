import AgentTelemetry
import ChunkModel
import Concurrency
import ControlAPI
import Fetching
import Logging
import OCISpec
import RegistryClient
import Telemetry

/// Replays access traces: docs/internals/formats/trace.md. Replays always run in the background, and a mount never waits for
/// them. If a trace cannot be fetched, its chunks only lose their head start.
@ImageActor
final class TraceReplayer {
    /// Limit of the time to find and fetch a trace.
    private static let traceLookupLimit = Duration.seconds(10)

    private let parts: ImageDependencies
    private let finder: TraceFinder
    var isEnabled: Bool
    /// Access traces being looked for or replayed. A new replay replaces the image's last one instead of joining it.
    private var replays: [Digest: Task<Void, Never>] = [:]

    nonisolated init(_ parts: ImageDependencies, _ finder: TraceFinder, isEnabled: Bool) {
        (self.parts, self.finder) = (parts, finder)
        self.isEnabled = isEnabled
    }

    /// Looks for the trace of an image that is about to be mounted; nil when none is wanted.
    func lookForTrace(_ manifest: ImageManifest, known: GateProtocol.ImageInfo?) -> Task<AccessTrace?, any Error>? {
        guard isEnabled, !manifest.keys.isEmpty else { return nil }
        if let known {
            // A mounted image has readers already, so a replay has been done or is too late. A complete image needs
            // none.
            if known.mounted || known.blobs.allSatisfy({ $0.residentCount == $0.chunkCount }) { return nil }
        }
        return Task { [finder] in
            try await withTimeout(Self.traceLookupLimit) { try await finder.trace(of: manifest) }
        }
    }

    /// Fetches the chunks that the trace names, once the trace is here.
    func replay(_ lookup: Task<AccessTrace?, any Error>, _ manifest: ImageManifest) {
        stop(manifest.digest)
        replays[manifest.digest] = Task {
            let outcome = await runReplay(lookup, manifest)
            parts.metrics.traces.replays[outcome.rawValue].increment()
            // A cancelled replay was already removed from `replays`, and another one may be in its place.
            if !Task.isCancelled { replays[manifest.digest] = nil }
        }
    }

    func stop(_ digest: Digest) { replays.removeValue(forKey: digest)?.cancel() }

    func stopAll() { for digest in replays.keys { stop(digest) } }

    private func runReplay(
        _ lookup: Task<AccessTrace?, any Error>, _ manifest: ImageManifest
    ) async -> TraceMetrics.Outcome {
        let image = "\(manifest.reference)"
        do {
            let found = try await withTaskCancellationHandler {
                try await lookup.value
            } onCancel: {
                lookup.cancel()
            }
            guard let trace = found else {
                parts.logger.debug("the image has no access trace", metadata: ["image": "\(image)"])
                return .absent
            }
            let keys = manifest.keys
            let outcome = await parts.pipeline.replay(trace.runs.map { .init(keys[$0.blob], $0.chunks) })
            if Task.isCancelled { return .stopped }
            parts.metrics.events.note(
                .traceReplayed, image,
                "\(outcome.asked) of \(trace.chunkCount) chunks were not cached and were requested")
            parts.logger.info(
                "access trace replayed",
                metadata: [
                    "image": "\(image)", "chunks": "\(trace.chunkCount)", "asked": "\(outcome.asked)",
                    "failed": "\(outcome.failed)",
                ])
            return .replayed
        } catch {
            if Task.isCancelled { return .stopped }
            let reason =
                (error as? RegistryError)?.reason ?? (error is CancellationError ? "deadline" : "invalid_document")
            parts.metrics.traces.errors[reason].increment()
            parts.logger.info(
                "access trace not replayed",
                metadata: ["image": "\(image)", "reason": "\(reason)", "error": "\(error)"])
            return .failed
        }
    }
}
