import AgentTelemetry
import ChunkCore
import ControlAPI
import Fetching
import ImageState
import Images
import LinuxSystem
import OCISpec
import Synchronization

/// Records access traces. Thread-safe.
final class TraceRecorder: Sendable {
    /// A recording that is under way.
    private struct Recording {
        /// The reference as the client wrote it. The client ends the recording by it.
        let reference: String
        var isEnded = false
    }

    /// Limit of recordings at once. Each keeps at most 65,536 runs of 32 bytes, and one bit per chunk.
    private static let maxRecordings = 4
    /// Time after which a recording ends by itself, with the accesses it has, in case its client was forgotten.
    private static let longestRecording = Duration.seconds(3600)
    /// How often a recording checks whether it was ended, and reports progress.
    private static let recordingInterval = Duration.milliseconds(200)

    private let images: ImageService
    private let fetchQueue: FetchEventQueue
    private let events: EventLog
    private let recordings: Mutex<[Digest: Recording]> = Mutex([:])

    init(images: ImageService, fetchQueue: FetchEventQueue, events: EventLog) {
        (self.images, self.fetchQueue, self.events) = (images, fetchQueue, events)
    }

    func record(_ request: TraceRequest, progress: @escaping ControlCall.Progress) async throws -> TraceReply {
        try await images.sync.waitUntilSynced()
        let (found, name) = try await images.resolver.resolve(request.reference, for: nil)
        // Only then the chunks of an OCI image are known.
        let manifest = try await images.opener.pull(found)
        try begin(manifest.digest, request.reference)
        defer { recordings.withLock { $0[manifest.digest] = nil } }
        // The recording starts before the resident chunks are counted, so that no chunk arrives unseen in between.
        let id = fetchQueue.record(manifest.keys)
        defer { fetchQueue.post(.endRecording(id)) }
        return try await record(id, manifest, name, request, progress)
    }

    func end(_ request: TraceRequest) -> TraceEndReply {
        let ended = recordings.withLock { recordings in
            let found = recordings.first { $0.value.reference == request.reference }?.key
            if let found { recordings[found]?.isEnded = true }
            return found != nil
        }
        return TraceEndReply(ended: ended)
    }

    private func begin(_ digest: Digest, _ reference: String) throws(ControlError) {
        let refusal: ControlError? = recordings.withLock { recordings in
            if recordings[digest] != nil {
                return ControlError(
                    .conflict, "a trace of \(digest) is already being recorded",
                    hint: "wait for it, or stop that chunkctl")
            }
            guard recordings.count < Self.maxRecordings else {
                return ControlError(.busy, "\(recordings.count) traces are being recorded", hint: "try again later")
            }
            recordings[digest] = Recording(reference: reference)
            return nil
        }
        if let refusal { throw refusal }
    }

    /// Whether the image's last pull downloaded a layer in full for want of an index.
    private func lackedIndex(_ manifest: ResolvedManifest) -> Bool {
        guard !manifest.isModel else { return false }
        let reasons: [FullPullReason] = [.noIndex, .untrustedIndex, .unusableIndex]
        let pulls: [ExplainedPull] = images.dependencies.reports.layers(of: manifest) ?? []
        return pulls.contains { pull in reasons.contains { $0.rawValue == pull.whyNotLazy } }
    }

    private func record(
        _ id: UInt64, _ manifest: ResolvedManifest, _ name: String?, _ request: TraceRequest,
        _ progress: @escaping ControlCall.Progress
    ) async throws -> TraceReply {
        let start = Monotonic.now
        let info = try await images.opener.open(manifest, name: name, mount: false)
        let chunks = info.chunkCount
        let resident = info.residentCount
        guard resident < chunks else {
            if chunks > 0, lackedIndex(manifest) {
                throw ControlError(
                    .conflict,
                    "\(request.reference) was downloaded in full, because it has layers with no usable lazy index",
                    hint: "run chunkctl image index with a certificate that this node trusts. Then unmount the image, "
                        + "run chunkctl gc, and record again")
            }
            throw ControlError(
                .conflict,
                chunks == 0
                    ? "\(request.reference) has no data"
                    : "all \(chunks) chunks of \(request.reference) are already cached",
                hint: chunks == 0
                    ? "there is nothing left to prefetch"
                    : "no first read can be seen: unmount it, run chunkctl gc, and record again; or record on another node. "
                        + "An OCI image needs chunkctl image index first"
            )
        }
        let total = info.rawSize
        var recorded = FetchEventQueue.Recorded()
        while true {
            progress(
                ProgressReport(
                    phase: "record", doneChunks: UInt64(recorded.chunks), totalChunks: chunks,
                    doneBytes: recorded.bytes, totalBytes: total))
            let isEnded = recordings.withLock { $0[manifest.digest]?.isEnded ?? true }
            if isEnded || start.secondsElapsed > Self.longestRecording / .seconds(1) { break }
            // If the client has disconnected, the task is cancelled and this throws.
            try await Task.sleep(for: Self.recordingInterval)
            recorded = await fetchQueue.recorded(id)
        }
        recorded = await fetchQueue.recorded(id)
        guard !recorded.runs.isEmpty else {
            throw ControlError(
                .conflict, "no part of \(request.reference) was read for the first time during the recording",
                hint: "start the workload while recording; \(resident) of \(chunks) chunks were already cached")
        }
        let trace = try AccessTrace(
            image: manifest.digest, blobs: manifest.traceBlobs(), runs: recorded.runs, bytes: recorded.bytes)
        events.note(.traceRecorded, request.reference, "\(recorded.chunks) of \(chunks) chunks")
        return TraceReply(
            reference: request.reference, manifestDigest: manifest.digest,
            trace: String(decoding: trace.encoded(), as: UTF8.self), chunks: UInt64(recorded.chunks),
            bytes: recorded.bytes, imageChunks: chunks, residentBefore: resident, isFull: recorded.isFull,
            seconds: start.secondsElapsed)
    }
}
