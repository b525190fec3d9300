import ChunkCore
import Concurrency
import ControlAPI
import FetchScheduling
import Fetching
import Glibc
import ImageState
import Integrity
import Logging
import OCISpec
import RegistryClient
import Synchronization

/// Finds out whether the origin or the index is wrong when a chunk of a model's file fails verification:
/// docs/internals/access.md, "Invalid indexes". With an invalid index the file never becomes complete, so chunkgate
/// would not notice by itself. Thread-safe.
package final class IndexAuditor: Sendable {
    /// See `FilePuller.downloadAgain`.
    typealias Download = @Sendable (FileContent, _ origin: Reference) async throws -> AgentError?

    /// Time until a file is audited again: after a full download, and after anything less.
    private static let pause: (long: Duration, short: Duration) = (.seconds(3600), .seconds(30))
    /// Chunks of one request that are rechecked.
    private static let maxChunks: Int = 4
    /// Limit of files that are being audited or wait for it.
    private static let maxAudits: Int = 64

    private let node: ImageDependencies
    private let download: Download
    private let audits = RepositoryTasks(slots: IndexAuditor.maxAudits)
    /// Each download takes its file's size on disk. The second is for another repository, since the first may stall.
    private let semaphore = KeyedSemaphore(each: 1, all: 2)
    private let pausedUntil: Mutex<[Digest: ContinuousClock.Instant]> = Mutex([:])

    package convenience init(_ node: ImageDependencies, _ files: FilePuller) {
        self.init(node) { try await files.downloadAgain($0, from: $1) }
    }

    init(_ node: ImageDependencies, download: @escaping Download) {
        self.node = node
        self.download = download
    }

    /// Notes a request to the origin. One that bypasses caches follows a mismatch. Never blocks.
    package func note(_ request: SourceRequest) {
        guard request.plan.bypassCaches, let file = request.description.layout.index.file else { return }
        let layer: Digest = request.blob.blob
        audits.begin(layer, of: request.reference.name) { [self] in
            guard pausedUntil.withLock({ $0[layer].map { $0 < .now } ?? true }) else { return }
            let pause: Duration = await audit(file, request)
            pausedUntil.withLock { times in
                times = times.filter { .now < $0.value }
                times[layer] = .now + pause
            }
        }
    }

    /// Returns the time until the file may be audited again.
    private func audit(_ file: FileContent, _ request: SourceRequest) async -> Duration {
        var metadata: Logger.Metadata = ["file": "\(file.digest)", "repository": "\(request.reference.name)"]
        do {
            guard try await isStillWrong(request) else { return Self.pause.short }
            node.logger.warning("a file does not match its chunk index, and is downloaded in full", metadata: metadata)
            if try await semaphore.run(request.reference.name, { try await download(file, request.reference) }) != nil {
                node.logger.error("the origin's copy of a file does not match its digest", metadata: metadata)
            }
            return Self.pause.long
        } catch {
            metadata["error"] = "\(error)"
            guard let refusal = error as? AgentError, refusal.code == .gateRefused else {
                node.logger.warning("the chunk index of a file could not be checked", metadata: metadata)
                return Self.pause.short
            }
            node.logger.error(
                refusal.errno == EACCES
                    ? "the lazy index of a file is invalid" : "the chunk index of a file could not be checked",
                metadata: metadata)
            return Self.pause.long
        }
    }

    /// False if only a cache had wrong bytes.
    private func isStillWrong(_ request: SourceRequest) async throws -> Bool {
        for number in request.plan.chunks.prefix(Self.maxChunks) {
            let entry: ChunkIndex.Entry = request.description.layout.index[number]
            let bytes: [UInt8] = try await node.registry.blob(
                request.stored, range: entry.range, of: request.reference, bypassingCaches: true)
            do {
                try await node.disk.run {
                    try bytes.withUnsafeBytes { _ = try VerifiedChunk(checking: $0, against: entry) }
                }
            } catch { return true }
        }
        return false
    }
}
