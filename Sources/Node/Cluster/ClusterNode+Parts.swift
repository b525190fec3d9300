import AgentTelemetry
import ChunkModel
import ChunkResolution
import ControlAPI
import Gossip
import HTTPTransfer
import Integrity
import LinuxSystem
import Logging
import PeerNetwork
import Synchronization
import Telemetry

/// Fetches the parts that a mount needs before its first chunk: bootstrap, chunk indexes and seek tables. Peers are
/// asked before the registry, so that only one of a thousand nodes that mount an image at once fetches them there.
extension ClusterNode {
    /// How long to wait for a node that is mounting the same image.
    static let partPatience = Duration.milliseconds(1500)
    /// Limits of nodes that are asked for a part: before the registry, nodes that have it, or else nodes that are
    /// mounting the image too; and after the registry has failed, nodes that may have it.
    static let partHolders = 2
    static let partClimbs = 2
    static let partLastResorts = 8

    /// The peers to ask in a round.
    package enum PartRound: Sendable {
        /// Before the registry: nodes that surely have the part, or else nodes that are mounting the image too.
        case first
        /// After the registry gave nothing: all nodes that may have the part.
        case last
    }

    /// Fetches a part of an image from a peer and verifies it. Returns a memory file that is not sealed. Nil when no
    /// peer gave the part, or the image is not shared.
    package func fetchPart(_ digest: Digest, size: UInt64, of image: Digest, _ round: PartRound) async -> File? {
        guard size > 0 else { return nil }
        for asked in partSources(digest, of: image, round) {
            let name = asked.endpoint.name
            do {
                let found = try await fetchPart(asked, digest, size)
                guard let found else { continue }
                parts.metrics.imageParts["peer"].increment(by: size)
                return found
            } catch let error as PeerError {
                parts.metrics.noteFetchError("peer", error.reason)
            } catch {
                parts.logger.warning(
                    "cannot fetch image metadata from a peer",
                    metadata: ["peer": "\(name)", "part": "\(digest)", "error": "\(error)"])
            }
        }
        return nil
    }

    private struct AskedForPart {
        let request: PartRequest
        let endpoint: PeerEndpoint
    }

    private func partSources(_ digest: Digest, of image: Digest, _ round: PartRound) -> [AskedForPart] {
        let time = now
        return state.withLock { state in
            guard let shared = state.images[image] else { return [] }
            let isUsable = { state.selector.isUsable($0, now: time) }
            var names: [(NodeName, Duration)] = state.index.mounted(
                shared.first, for: own, limit: round == .first ? Self.partHolders : Self.partLastResorts
            ).filter(isUsable).map { ($0, .zero) }
            if round == .first, names.isEmpty {
                let above = state.index.above(
                    own, shared.first, segment: 0, fanOut: state.selector.limits.fanOut, where: isUsable)
                let climbs = above.filter { node in !names.contains { $0.0 == node } }
                names += climbs.prefix(Self.partClimbs).map { ($0, Self.partPatience) }
            }
            return names.compactMap { name, wait in
                guard let address = state.membership.member(name).flatMap({ PeerAddress($0.record.address) }) else {
                    return nil
                }
                return shared.request(digest, asker: own, holder: name, wait: wait).map {
                    AskedForPart(request: $0, endpoint: PeerEndpoint(name: name, address: address))
                }
            }
        }
    }

    private func fetchPart(_ asked: AskedForPart, _ digest: Digest, _ size: UInt64) async throws -> File? {
        let file = try File.memory(name: "part")
        let result = try await take(asked.request, from: asked.endpoint, digest, size: size, by: client, into: file)
        return result == .verified ? file : nil
    }

    /// The result of a request for a part or for a whole blob.
    enum PartResult: Equatable {
        /// All of it is in the file, and its digest is right.
        case verified
        /// The bytes were wrong. The peer is in quarantine now.
        case wrong
        case absent, refused
        case busy(retryAfter: Duration)
    }

    /// Fetches a part or a whole blob from a peer into a file, from `offset` on. The file's contents are of no use
    /// unless the result is `verified`.
    /// - Parameter digest: nil when it is not known. Then only the size is checked.
    func take(
        _ request: PartRequest, from endpoint: PeerEndpoint, _ digest: Digest?, size: UInt64, by client: PeerClient,
        into file: File, at offset: UInt64 = 0
    ) async throws -> PartResult {
        let taken = PartTaker(file, at: offset, isHashed: digest != nil)
        switch try await client.fetch(request, from: endpoint, size: size, sink: { taken.take($0) }) {
        case .delivered: break
        case .absent: return .absent
        case .busy(let retryAfter, _): return .busy(retryAfter: retryAfter)
        case .refused: return .refused
        }
        let (found, end) = try taken.finish()
        if end == size, found == digest { return .verified }
        let peer = endpoint.name
        let time = now
        state.withLock { $0.selector.quarantine(peer, reason: "wrong_bytes", now: time) }
        parts.clusterMetrics.quarantined["wrong_bytes"].increment()
        parts.metrics.events.note(.peerQuarantined, "\(peer)", "sent corrupt image metadata")
        parts.logger.warning(
            "a peer sent corrupt image metadata",
            metadata: [
                "peer": "\(peer)", "found": "\(found?.description ?? "any")",
                "expected": "\(digest?.description ?? "any")", "bytes": "\(end) of \(size)",
            ])
        return .wrong
    }

    // MARK: - For peers

    /// Makes a part of an image available to peers.
    package func offer(_ digest: Digest, of image: Digest, open: @escaping @Sendable () async throws -> File) {
        let waiters = state.withLock { state -> [Waiting.Waiter] in
            guard state.images[image] != nil else { return [] }
            state.images[image]?.parts[digest] = open
            return state.waiting.take(.part(digest))
        }
        for waiter in waiters { waiter.resume() }
    }

    package func part(_ request: PartRequest, for peer: NodeName) async -> ChunkAnswer {
        if let answer = await whole(request, for: peer) { return answer }
        if let answer = await metadata(request, for: peer) { return answer }
        let deadline = now + min(request.wait, PeerProtocol.maxWait)
        while true {
            if state.withLock({ $0.isLeaving }) { return .refused(.leaving) }
            switch state.withLock({ $0.find(request, peer) }) {
            case .unknown: return .absent(nil)
            case .here(let open):
                do {
                    let file = try await open()
                    return .found([ChunkBytes(file: file, range: 0..<(try file.size()))], residency: nil)
                } catch {
                    parts.logger.warning("cannot serve image metadata", metadata: ["error": "\(error)"])
                    return .absent(nil)
                }
            case .coming(let part):
                guard now < deadline, !Task.isCancelled else { return .absent(nil) }
                let hasWaited = await wait(for: .part(part), until: deadline) { state in
                    if case .coming = state.find(request, peer) { true } else { false }
                }
                if !hasWaited { return .busy(retryAfter: Self.crowded, holders: []) }
            }
        }
    }
}

/// Writes the bytes of a part to a file as they come, and hashes them.
private final class PartTaker: @unchecked Sendable {
    // @unchecked: `take` is called for one piece after the other, and `finish` after the last.
    private let file: File
    private let offset: UInt64
    /// Nil when the digest is not needed.
    private var hash: SHA256?
    private var end: UInt64 = 0
    private var failure: SystemError?

    init(_ file: File, at offset: UInt64, isHashed: Bool) {
        (self.file, self.offset) = (file, offset)
        hash = isHashed ? SHA256() : nil
    }

    /// Blocks when the file is on a disk. Requests for such files have a transfer thread of their own.
    func take(_ piece: UnsafeRawBufferPointer) -> SinkDecision {
        do throws(SystemError) { try file.writeAll(piece, at: offset + end) } catch {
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
