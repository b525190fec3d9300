import AgentTelemetry
import ChunkModel
import ChunkResolution
import Gossip
import LinuxSystem
import Logging
import OCISpec
import PeerNetwork
import Synchronization

/// The whole blobs of ordinary images, from peers and for them: docs/internals/formats/mirror.md, "Among peers". Requests and
/// answers are those for the parts of chunkd images. Since blobs are larger, they go to a disk and may take longer.
extension ClusterNode {
    /// Time that one request waits for a node which has to fetch the blob. A node that lives answers by then.
    static let wholeWait = Duration.seconds(2)
    /// Pause between two searches for a node to ask, when all are busy.
    static let wholePause = Duration.milliseconds(200)
    /// Time that one peer may take for a piece of a layer.
    static let pieceTime = Duration.seconds(10)
    /// Time after which a peer that failed is asked for the same piece again.
    static let pieceRest = Duration.milliseconds(300)
    /// Time for which a peer that gave a wrong piece is not asked for any of that image.
    static let wrongPieceTime = Duration.seconds(600)
    /// Time after which trackers are asked again, before the first blob. Nodes that begin at the same moment reach them
    /// one by one.
    static let wholeSettling = Duration.milliseconds(120)
    /// The end of the rest for a node that is not asked for this blob again.
    private static let forGood = Duration.seconds(1 << 40)
    /// Probability from which on a node counts as having a blob. Its record has to say so for certain.
    private static let certain = 0.95

    // MARK: - Joining

    /// Tells others that this node has some of an ordinary image. `isPulled`: it is being pulled just now. False when
    /// peers are not needed for it, or were looked for a moment ago.
    @discardableResult
    package func announce(_ image: WholeImage, isPulled: Bool = false) -> Bool {
        let time = now
        return state.withLock { state in
            let known = state.wholes[image.id]
            if known == nil { state.wholes[image.id] = image }
            if isPulled { state.wholes[image.id]?.pulled = time }
            if known == nil { state.publish(whole: image.id, now: time) }
            return state.wholes[image.id]?.record.state != .complete && known?.isFetching(time) != true
        }
    }

    /// Declares the interest of this node in an ordinary image. Returns once the trackers have named other interested
    /// nodes.
    package func join(_ image: WholeImage) async {
        guard announce(image, isPulled: true) else { return }
        await seek([image.id])
        // If it is cancelled, the result is no longer needed.
        try? await Task.sleep(for: Self.wholeSettling)
        await seek([image.id])
        seekAgain([image.id])
    }

    /// Leaves an image that the mirror has forgotten.
    package func leave(whole id: WireID) {
        let time = now
        state.withLock { state in
            guard state.wholes.removeValue(forKey: id) != nil else { return }
            state.noteOwn(id, ContentRecord(.gone), now: time)
        }
    }

    /// Notes for all images with this blob that it has come or was evicted. Others are told with the next news.
    package func note(whole digest: Digest, isHere: Bool) {
        state.withLock { state in
            for id in state.wholes.keys { state.wholes[id]?.note(digest, isHere: isHere) }
        }
    }

    /// Notes that a piece of an image has come, or is not given any more.
    package func note(piece number: Int, of id: WireID, isHere: Bool) {
        state.withLock { $0.wholes[id]?.note(number, isHere: isHere) }
    }

    /// Whether this node knows no other one that lives.
    package var isAlone: Bool { state.withLock { $0.membership.counts.alive } <= 1 }

    // MARK: - From peers

    /// The peers to ask in a round.
    package enum WholeRound: Sendable {
        /// A peer that surely has the blob, or else the next node above in its fetch tree. The top of a piece's tree asks the
        /// node right below it once: that node may have begun first, and its record lags behind.
        case first
        /// Any node that is interested in the image, since the registry gave nothing.
        case last
    }

    private enum WholeSource {
        case ask(PartRequest, PeerEndpoint)
        /// All nodes that could be asked are busy.
        case pause
        case nobody
    }

    /// Fetches blob `number` of an image into a file, from `offset` on, within `time`. Returns the peer that gave it, or
    /// nil when none did; the file's contents are of no use then. Throws when the file cannot be written. The bytes of
    /// a piece are not verified.
    package func fetchWhole(
        _ id: WireID, _ number: Int, into file: File, at offset: UInt64 = 0, within time: Duration, _ round: WholeRound
    ) async throws(SystemError) -> NodeName? {
        guard let image = state.withLock({ $0.wholes[id] }) else { return nil }
        let blob = image.blobs[number]
        let end = now + time
        // Nodes that are not asked before the given time.
        var resting: [NodeName: Duration] = [:]
        var mayAskBelow: Bool = image.isInPieces && round == .first
        while now < end, !Task.isCancelled {
            let request: PartRequest
            let endpoint: PeerEndpoint
            switch wholeSource(id, number, resting, round, mayAskBelow: mayAskBelow) {
            case .nobody: return nil
            case .pause:
                // If it is cancelled, the loop ends.
                try? await Task.sleep(for: Self.wholePause)
                continue
            case .ask(let asked, let place): (request, endpoint) = (asked, place)
            }
            let isBelow: Bool = request.wait > .zero && !request.fetch
            if isBelow { mayAskBelow = false }
            let began = now
            let result: PartResult
            do {
                result = try await take(
                    request, from: endpoint, image.isInPieces ? nil : blob.digest, size: blob.size, into: file,
                    at: offset, until: image.isInPieces ? min(end, now + Self.pieceTime) : end)
            } catch let error as SystemError { throw error } catch {
                if Task.isCancelled { return nil }
                note(error, of: endpoint.name, blob.digest)
                resting[endpoint.name] = image.isInPieces ? now + Self.pieceRest : Self.forGood
                let isSlow = (error as? PeerError)?.code == .timeout
                state.withLock { $0.wholes[id]?.noteFailure(of: endpoint.name, isSlow: isSlow) }
                continue
            }
            switch result {
            case .verified:
                state.withLock { $0.wholes[id]?.noteSuccess(of: endpoint.name) }
                return endpoint.name
            case .wrong, .absent, .refused: resting[endpoint.name] = Self.forGood
            case .busy(let retryAfter):
                // A node that waited before it answered is fetching the blob. One that did not wait has too many
                // requests.
                let hasWaited = now - began >= Self.wholeWait / 2
                if isBelow { mayAskBelow = hasWaited }
                resting[endpoint.name] = hasWaited ? .zero : now + min(max(retryAfter, Self.wholePause), .seconds(2))
            }
        }
        return nil
    }

    /// Sends one request. Throws when the time is over.
    private func take(
        _ request: PartRequest, from endpoint: PeerEndpoint, _ digest: Digest?, size: UInt64, into file: File,
        at offset: UInt64, until end: Duration
    ) async throws -> PartResult {
        try await withThrowingTaskGroup(of: PartResult?.self) { group in
            group.addTask {
                try await self.take(
                    request, from: endpoint, digest, size: size, by: self.wholeClient, into: file, at: offset)
            }
            group.addTask {
                // If it is cancelled, the other task was quicker.
                try? await Task.sleep(for: end - self.now)
                return nil
            }
            defer { group.cancelAll() }
            guard let result = try await group.next().flatMap(\.self) else {
                throw PeerError(.timeout, "\(endpoint.name): \(size) bytes did not arrive in time")
            }
            return result
        }
    }

    /// Notes that a peer gave a wrong piece of an image. Other images are still taken from it: it may have the piece from a
    /// registry that gives different bytes each time.
    package func noteWrongPiece(of peer: NodeName, in image: WireID) {
        let time = now
        state.withLock { state in
            state.wrongPieces.removeAll { $0.until <= time || ($0.peer, $0.image) == (peer, image) }
            state.wrongPieces.append((peer, image, time + Self.wrongPieceTime))
        }
        parts.metrics.noteFetchError("peer", "wrong_bytes")
        parts.logger.warning("a peer sent a corrupt segment of a layer", metadata: ["peer": "\(peer)"])
    }

    private func note(_ error: any Error, of peer: NodeName, _ digest: Digest) {
        if let error = error as? PeerError { parts.metrics.noteFetchError("peer", error.reason) }
        parts.logger.info(
            "a blob could not be fetched from a peer",
            metadata: ["peer": "\(peer)", "blob": "\(digest)", "error": "\(error)"])
    }

    private func wholeSource(
        _ id: WireID, _ number: Int, _ resting: [NodeName: Duration], _ round: WholeRound, mayAskBelow: Bool
    ) -> WholeSource {
        let time = now
        return state.withLock { state in
            guard let image = state.wholes[id] else { return .nobody }
            let selector = state.selector
            // `isUsable`: the node may be asked at all. `isFree`: it may be asked now.
            let wrong = Set(state.wrongPieces.lazy.filter { $0.image == id && time < $0.until }.map(\.peer))
            let isUsable: (NodeName) -> Bool = { name in
                (resting[name] ?? .zero) < Self.forGood && selector.isUsable(name, now: time)
                    && !(image.isInPieces && image.isAvoided(name)) && !wrong.contains(name)
            }
            let isFree: (NodeName) -> Bool = { isUsable($0) && (resting[$0] ?? .zero) <= time }
            let holder = state.index.holders(
                ofChunk: number, of: image.blobs.count, in: id, for: own, now: time, where: isFree
            ).first { $0.probability >= Self.certain }?.node
            let segment = UInt64(number)
            let other =
                round == .first
                ? state.index.above(
                    own, id, segment: segment, fanOut: selector.limits.fanOut, where: isUsable
                ).first
                : state.index.interested(in: id).first { $0 != own && isUsable($0) }
            var below: NodeName?
            if holder == nil, other == nil, mayAskBelow {
                below = state.index.interested(in: id).filter { $0 != own && isFree($0) }
                    .max { ContentIndex.mayAsk($0, $1, id, segment: segment) }
            }
            guard let name = holder ?? other ?? below else { return .nobody }
            guard isFree(name) else { return .pause }
            guard let address = state.membership.member(name).flatMap({ PeerAddress($0.record.address) }) else {
                return .nobody
            }
            var request = image.request(number, asker: own, holder: name)
            if holder == nil, round == .first { (request.fetch, request.wait) = (below == nil, Self.wholeWait) }
            return .ask(request, PeerEndpoint(name: name, address: address))
        }
    }

    // MARK: - For peers

    /// Answers a request for a blob of an ordinary image. Nil when no image of that name is shared here.
    func whole(_ request: PartRequest, for peer: NodeName) async -> ChunkAnswer? {
        let found = state.withLock { state -> (image: WholeImage, number: Int?, mayFetch: Bool)? in
            guard let image = state.wholes[request.blob] else { return nil }
            let number = request.number(among: image.digests, key: image.key, asker: peer, holder: own)
            // As with chunks, only nodes below may ask, so that nodes never wait for each other in a circle.
            let mayFetch = number.map {
                request.fetch && ContentIndex.mayAsk(peer, own, request.blob, segment: UInt64($0))
            }
            return (image, number, mayFetch ?? false)
        }
        guard let (image, number, mayFetch) = found else { return nil }
        if state.withLock({ $0.isLeaving }) { return .refused(.leaving) }
        guard let number else { return .absent(nil) }
        let wait = mayFetch || image.isInPieces ? min(request.wait, PeerProtocol.maxWait) : .zero
        let blob = image.blobs[number]
        let answer =
            if image.isInPieces {
                await pieceSupplier.withLock { $0 }?.piece(number, of: image.id, mayFetch: mayFetch, wait: wait)
            } else {
                await wholeSupplier.withLock { $0 }?.whole(blob, of: image.id, mayFetch: mayFetch, wait: wait)
            }
        switch answer ?? .absent {
        case .here(let file, let offset, let ended):
            let range = offset..<offset + blob.size
            return .found([ChunkBytes(file: file, range: range)], residency: nil, ended: ended)
        case .coming: return mayFetch || wait > .zero ? .busy(retryAfter: .zero, holders: []) : .absent(nil)
        case .absent: return .absent(nil)
        }
    }
}
