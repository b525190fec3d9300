import ChunkModel
import Concurrency
import ChunkResolution
import HTTPTransfer
import Integrity
import LinuxSystem
import Logging
import PeerNetwork

/// Runs a request to a peer. Throws when it takes longer than `time`.
func withPeerTimeout<Value: Sendable>(
    _ time: Duration, _ peer: NodeName, _ body: @escaping @Sendable () async throws -> Value
) async throws -> Value {
    try await withTimeout(time, throwing: PeerError(.timeout, "\(peer): the response did not arrive in time"), body)
}

/// The download of a part, a whole blob or a piece to the start of a file.
struct PartDownload {
    let view: ClusterView
    let client: PeerClient
    /// Nil when it is not known. Then only the size is checked.
    let digest: Digest?
    let size: UInt64
    let file: File
    /// Each priority has its own connections.
    var priority: TransferPriority = .onDemand
    /// Gets a peer that was quarantined for its response.
    var onCorrupt: @Sendable (NodeName) -> Void = { _ in }

    /// Sends one request. Returns nil when the verified bytes are in the file, and otherwise the outcome for the search.
    func attempt(_ request: PartRequest, to peer: PeerEndpoint, within time: Duration) async throws -> PeerSearch
        .Outcome?
    {
        let taken = PartTaker(file, isHashed: digest != nil)
        let result: ChunkFetchResult = try await withPeerTimeout(time, peer.name) {
            try await client.fetch(request, from: peer, size: size, priority: priority) { taken.take($0) }
        }
        switch result {
        case .delivered: break
        case .absent, .refused: return .answered
        case .busy(let retryAfter, _): return .busy(retryAfter: retryAfter)
        }
        let (found, end) = try taken.finish()
        if end == size, found == digest { return nil }
        view.quarantine(peer.name, because: "sent corrupt image metadata")
        view.logger.warning(
            "a peer sent corrupt image metadata",
            metadata: [
                "peer": "\(peer.name)", "found": "\(found?.description ?? "any")",
                "expected": "\(digest?.description ?? "any")", "bytes": "\(end) of \(size)",
            ])
        onCorrupt(peer.name)
        return .answered
    }
}

/// Writes the bytes of a part to a file as they come, and hashes them.
private final class PartTaker: @unchecked Sendable {
    // @unchecked: `take` is called for one piece after the other, and `finish` after the last.
    private let file: File
    /// Nil when the digest is not needed.
    private var hash: SHA256?
    private var end: UInt64 = 0
    private var failure: SystemError?

    init(_ file: File, isHashed: Bool) {
        self.file = file
        hash = isHashed ? SHA256() : nil
    }

    /// Blocks when the file is on a disk. Requests for such files have a transfer thread of their own.
    func take(_ piece: UnsafeRawBufferPointer) -> SinkDecision {
        do throws(SystemError) { try file.writeAll(piece, at: end) } catch {
            failure = error
            return .stop
        }
        hash?.update(piece)
        end += UInt64(piece.count)
        return .continue
    }

    /// Throws when the file could not be written, which is not the peer's fault.
    func finish() throws(SystemError) -> (digest: Digest?, bytes: UInt64) {
        if let failure { throw failure }
        return (hash?.finalize(), end)
    }
}
