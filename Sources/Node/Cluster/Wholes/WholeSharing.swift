import ChunkModel
import Gossip
import Logging
import OCISpec
import PeerNetwork
import Synchronization

/// The whole blobs of ordinary images, from peers and for them: docs/internals/formats/mirror.md, "Among peers". Requests and
/// answers are those for the parts of chunkd images. Since blobs are larger, they go to a disk and may take longer.
package final class WholeSharing: Sendable {
    struct State {
        /// Ordinary images that went through the mirror, or whose layers are pulled whole, by their names on the wire.
        var wholes: [WireID: WholeImage] = [:]
    }

    let state: Mutex<State> = Mutex(State())
    /// Gives access to the blobs of ordinary images; nil without a mirror.
    package let wholeSupplier = Mutex<(any WholeSupplier)?>(nil)
    package let pieceSupplier = Mutex<(any PieceSupplier)?>(nil)
    private let view: ClusterView
    private let trackers: Trackers

    init(_ view: ClusterView, trackers: Trackers) { (self.view, self.trackers) = (view, trackers) }

    // MARK: - Joining

    /// Tells others that this node has some of an ordinary image. `isPulled`: it is being pulled just now. False when
    /// peers are not needed for it, or were looked for a moment ago.
    @discardableResult
    package func announce(_ image: WholeImage, isPulled: Bool = false) -> Bool {
        let time = view.now
        return state.withLock { state in
            let known = state.wholes[image.id]
            if known == nil { state.wholes[image.id] = image }
            if isPulled { state.wholes[image.id]?.pulled = time }
            if known == nil { publish(image.id, &state) }
            return state.wholes[image.id]?.record.state != .complete && known?.isFetching(time) != true
        }
    }

    /// Declares the interest of this node in an ordinary image. Returns once the trackers have named other interested
    /// nodes.
    package func join(_ images: WholeImage...) async { await join(images) }

    package func join(_ images: [WholeImage]) async {
        let ids: [WireID] = images.filter { announce($0, isPulled: true) }.map(\.id)
        guard !ids.isEmpty else { return }
        await trackers.seek(ids)
        // If it is cancelled, the result is no longer needed.
        try? await Task.sleep(for: TrackerSchedule.settling)
        await trackers.seekAndConfirm(ids)
        trackers.seekAgain(ids)
    }

    /// Leaves an image that the mirror has forgotten.
    package func leave(whole id: WireID) {
        state.withLock { state in
            guard state.wholes.removeValue(forKey: id) != nil else { return }
            view.noteOwn(id, ContentRecord(.gone))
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

    /// Updates the records that have changed. Returns the ids of the images that are being fetched.
    func publishChanges() -> Set<WireID> {
        state.withLock { [now = view.now] state in
            let news = state.wholes.filter { $0.value.record != $0.value.announced }.keys.sorted()
            for id in news { publish(id, &state) }
            return Set(state.wholes.filter { $0.value.isFetching(now) }.keys)
        }
    }

    /// Updates the records of these images.
    func publish(_ ids: [WireID]) { state.withLock { for id in ids { publish(id, &$0) } } }

    private func publish(_ id: WireID, _ state: inout State) {
        guard let image = state.wholes[id] else { return }
        state.wholes[id]?.announced = image.record
        if image.isOfLayer {
            view.noteOwn(ofLayer: id, image.record, isRemembered: image.pulled == nil)
        } else {
            view.noteOwn(id, image.record, isRemembered: image.pulled == nil)
        }
    }

    /// Nil when the image is not shared.
    package func part(_ number: Int, of id: WireID) -> PeerPart? { state.withLock { $0.wholes[id]?.part(number) } }

    // MARK: - For peers

    /// Answers a request for a blob of an ordinary image. Nil when no image of that name is shared here.
    func answer(_ request: PartRequest, for peer: NodeName) async -> ChunkAnswer? {
        guard let image = state.withLock({ $0.wholes[request.blob] }) else { return nil }
        guard let number = request.number(among: image.digests, key: image.key, asker: peer, holder: view.own) else {
            return .absent(nil)
        }
        // As with chunks, only nodes below may ask, so that nodes never wait for each other in a circle.
        let mayFetch: Bool = request.fetch && ContentIndex.mayAsk(peer, view.own, request.blob, segment: UInt64(number))
        let wait = mayFetch || image.isInPieces ? min(request.wait, PeerProtocol.maxWait) : .zero
        let blob = image.blobs[number]
        let answer =
            if image.isInPieces {
                await pieceSupplier.withLock { $0 }?.piece(number, of: image.id, mayFetch: mayFetch, wait: wait)
            } else {
                await wholeSupplier.withLock { $0 }?.whole(blob, of: image.id, mayFetch: mayFetch, wait: wait)
            }
        if case .coming? = answer, !mayFetch, wait == .zero { return .absent(nil) }
        return (answer ?? .absent).response(size: blob.size)
    }

    /// Handles a complaint, if it is about a blob or a piece that the peer may request.
    func check(_ complaint: PeerComplaint, from peer: NodeName) async {
        guard let image = state.withLock({ $0.wholes[complaint.blob] }),
            let number = PartRequest(complaint).number(
                among: image.digests, key: image.key, asker: peer, holder: view.own)
        else { return }
        view.logger.warning("a peer reported a corrupt layer", metadata: ["peer": "\(peer)"])
        if image.isInPieces {
            pieceSupplier.withLock { $0 }?.withdraw(number, of: image.id)
        } else {
            await wholeSupplier.withLock { $0 }?.verify(image.blobs[number])
        }
    }
}
