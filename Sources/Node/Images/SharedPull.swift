import ChunkModel
import ChunkResolution
import Cluster
import Concurrency
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization

/// An image whose layers are pulled whole, on this node and on its peers: docs/internals/formats/lazy.md, "Full pulls among peers". Each piece comes here once, for this node and for all peers that ask for it. Thread-safe.
final class SharedPull: PieceRelay {
    struct Dependencies: Sendable {
        let cluster: ClusterNode
        let fetcher: LayerFetcher
        /// Threads that read and write the file.
        let work: WorkQueue
    }

    private enum Piece {
        case missing
        /// It is in the file. The peer that gave it is nil for the registry.
        case here(NodeName?)
        /// It is in the file, and the layer is not what its digest says. This peer gave the piece.
        case doubtful(NodeName)

        var isHere: Bool { if case .here = self { true } else { false } }
        /// The peer that gave a piece that is here.
        var peer: NodeName? { if case .here(let peer) = self { peer } else { nil } }
        /// Its state once its layer is in doubt.
        var doubted: Piece { peer.map { .doubtful($0) } ?? .missing }
    }

    private struct State {
        var pieces: [Piece]
        /// Pieces that are being downloaded from the registry, and so wait for no peer.
        var downloading: Set<Int> = []
        /// Layers that this node needs. It fetches no others for peers.
        var wanted: Set<Digest> = []
        /// Layers that were not what their digests say. 1: peers gave a part, and now all comes from the registry.
        /// 2: the registry gave all, and now it is asked past the caches on the way.
        var doubts: [Digest: Int] = [:]
        /// Peers that gave other bytes than the registry, until the layer turns out to be right.
        var suspects: [Digest: Set<NodeName>] = [:]
        /// Layers that chunkgate has verified.
        var confirmed: Set<Digest> = []
        /// Pieces that no peer gave in time.
        var late = 0
        /// The file cannot be written.
        var isBroken = false
        var users = 0
        var lastUse = ContinuousClock.now

        func isHere(_ number: Int) -> Bool { pieces[number].isHere && !isBroken }
    }

    /// Number of late pieces after which peers are not asked any more.
    private static let maxLate = 2
    /// Limit of pieces that are fetched at once when peers ask for more: 64 MiB of memory.
    private static let maxComing = 16

    let image: WholeImage
    private let pieces: LayerPieces
    /// All pieces, one after the other.
    private let file: File
    /// The repository, with the digest of the manifest.
    let origin: Reference
    private let parts: Dependencies
    private let state: Mutex<State>
    let flights: SingleFlight<Int, Void> = SingleFlight()

    init(_ image: WholeImage, _ pieces: LayerPieces, in file: File, of origin: Reference, _ parts: Dependencies) {
        (self.image, self.pieces, self.file, self.origin, self.parts) = (image, pieces, file, origin, parts)
        state = Mutex(State(pieces: Array(repeating: .missing, count: pieces.all.count)))
    }

    /// Bytes on the disk at most.
    var size: UInt64 { isBroken ? 0 : pieces.totalSize }

    /// Bytes that are still to be written.
    var unwritten: UInt64 {
        state.withLock { state in
            guard !state.isBroken else { return 0 }
            return zip(pieces.all, state.pieces).filter { !$1.isHere && state.wanted.contains($0.layer) }
                .reduce(0) { $0 + UInt64($1.0.range.count) }
        }
    }

    /// Whether its file could not be written. It is of no use then.
    var isBroken: Bool { state.withLock { $0.isBroken } }

    // MARK: - Use

    func begin(_ layers: some Sequence<Digest>) {
        state.withLock { state in
            state.users += 1
            state.wanted.formUnion(layers)
        }
    }

    func end() {
        state.withLock { state in
            state.users -= 1
            state.lastUse = .now
            if state.users == 0 { state.wanted = [] }
        }
    }

    /// The time of the last use; nil while it is in use.
    var unusedSince: ContinuousClock.Instant? { state.withLock { $0.users > 0 ? nil : $0.lastUse } }

    // MARK: - For this node

    /// The piece that begins at a place of a layer. Nil when the file cannot be written.
    func bytes(of layer: Digest, at begin: UInt64, from reference: Reference) async throws -> [UInt8]? {
        guard let number = pieces.number(of: layer, at: begin) else { return nil }
        while !state.withLock({ $0.isHere(number) }) {
            if isBroken { return nil }
            let (flight, isNew): (Flight, Bool) = fetch(number, from: reference)
            do { try await flight.wait() } catch {
                if isNew, Task.isCancelled { flight.cancel() }
                try Task.checkCancellation()
                // An attempt for a peer may have failed for other reasons, so only this call's own failure counts.
                if isNew, !isBroken { throw error }
            }
        }
        let piece: LayerPieces.Piece = pieces.all[number]
        let bytes = try await parts.work.run { [file] in try file.bytes(at: piece.offset, count: piece.range.count) }
        // The file may have been given up just now.
        return bytes.count == piece.range.count ? bytes : nil
    }

    /// Whether peers gave a part of a layer.
    func isFromPeers(_ layer: Digest) -> Bool {
        state.withLock { state in zip(pieces.all, state.pieces).contains { $0.layer == layer && $1.peer != nil } }
    }

    /// Notes that a layer is not what its digest says. True when peers gave a part, which comes from the registry next.
    /// Otherwise all of it is fetched again, past the caches on the way.
    func doubt(_ layer: Digest) -> Bool {
        let (gone, isOfPeers) = state.withLock { state in
            let here = pieces.all.indices.filter { pieces.all[$0].layer == layer && state.pieces[$0].isHere }
            let given = here.filter { state.pieces[$0].peer != nil }
            let gone = given.isEmpty ? here : given
            for number in gone { state.pieces[number] = state.pieces[number].doubted }
            state.doubts[layer] = max(state.doubts[layer] ?? 0, given.isEmpty ? 2 : 1)
            // They differ from a registry that was wrong too.
            if given.isEmpty { state.suspects[layer] = nil }
            return (gone, !given.isEmpty)
        }
        for number in gone { parts.cluster.wholes.note(piece: number, of: image.id, isHere: false) }
        return isOfPeers
    }

    /// Notes that a layer is what its digest says. So peers that gave other bytes were wrong, and not the registry.
    func confirm(_ layer: Digest) {
        let liars = state.withLock { state in
            state.confirmed.insert(layer)
            return state.suspects.removeValue(forKey: layer) ?? []
        }
        for peer in liars { parts.cluster.wholes.noteWrongPiece(of: peer, in: image.id) }
    }

    // MARK: - For the indexer

    /// Whether the file has all of a layer, verified.
    func has(_ layer: Digest) -> Bool { state.withLock { $0.confirmed.contains(layer) && !$0.isBroken } }

    /// The piece that begins at a place of a layer; nil unless the file has the whole layer.
    func storedPiece(of layer: Digest, at begin: UInt64) async throws -> [UInt8]? {
        has(layer) ? try await bytes(of: layer, at: begin, from: origin) : nil
    }

    /// Counts as a use, without protecting the file when its space is needed.
    func touch() { state.withLock { $0.lastUse = .now } }

    // MARK: - For peers

    func immediateAnswer(for number: Int) -> WholeAnswer? {
        state.withLock { state in
            guard state.isHere(number) else { return state.isBroken ? .absent : nil }
            state.lastUse = .now
            return .here(file, from: pieces.all[number].offset) { _ in }
        }
    }

    func isAtOrigin(_ number: Int) -> Bool { state.withLock { $0.downloading.contains(number) } }

    func mayRelay(_ number: Int, hasFailed: Bool) -> Bool {
        state.withLock { $0.wanted.contains(pieces.all[number].layer) }
    }

    func relay(_ number: Int) -> Flight? {
        flights.running.count < Self.maxComing ? fetch(number, from: origin).flight : nil
    }

    // MARK: - Fetching

    /// Joins the fetch of a piece, or begins one.
    private func fetch(_ number: Int, from reference: Reference) -> (flight: Flight, isNew: Bool) {
        flights.begin(number) { [self] in
            let (piece, doubts) = state.withLock { ($0.pieces[number], $0.doubts[pieces.all[number].layer] ?? 0) }
            if piece.isHere { return }
            let suspect: NodeName? = if case .doubtful(let peer) = piece { peer } else { nil }
            do {
                let peer = try await bring(number, from: reference, suspect, isPastCaches: doubts > 1)
                end(number, .here(peer), doubts)
            } catch {
                if error is SystemError { await giveUp() }
                end(number, .missing, doubts)
                throw error
            }
        }
    }

    /// Gives back the space of a file that cannot be written, and tells peers.
    private func giveUp() async {
        let isFirst = state.withLock { state in
            defer { state.isBroken = true }
            return !state.isBroken
        }
        guard isFirst else { return }
        parts.cluster.wholes.leave(whole: image.id)
        // If that fails, the space is free when the last user has ended.
        try? await parts.work.run { [file] in try file.truncate(to: 0) }
    }

    /// - Parameter doubts: those in the layer when this attempt began.
    private func end(_ number: Int, _ result: Piece, _ doubts: Int) {
        let isHere = state.withLock { state in
            state.downloading.remove(number)
            state.pieces[number] = result
            guard result.isHere else { return false }
            // The layer may have turned out to be wrong meanwhile.
            if state.doubts[pieces.all[number].layer] ?? 0 == doubts { return true }
            state.pieces[number] = result.doubted
            return false
        }
        if isHere { parts.cluster.wholes.note(piece: number, of: image.id, isHere: true) }
    }

    /// Brings a piece into the file. Returns the peer that gave it; nil for the registry.
    private func bring(
        _ number: Int, from reference: Reference, _ suspect: NodeName?, isPastCaches: Bool
    ) async throws -> NodeName? {
        let piece = pieces.all[number]
        let layer: Descriptor = Descriptor(mediaType: "", digest: piece.layer, size: piece.layerSize)
        // The bytes go to memory first, so that a slow disk does not block the agent's transfer thread.
        let buffer: BlobBuffer = BlobBuffer(capacity: piece.range.count)
        let peer: NodeName? = try await parts.fetcher.fetch(
            layer, piece: piece.range, of: reference, bypassingCaches: isPastCaches,
            peers: Peers(pull: self, number: number), into: buffer)
        if let peer { return peer }
        let bytes: [UInt8] = buffer.bytes
        let isOther = try await parts.work.run { [file] () throws(SystemError) in
            let old = suspect == nil ? bytes : try file.bytes(at: piece.offset, count: bytes.count)
            try file.writeAll(bytes, at: piece.offset)
            return old != bytes
        }
        if isOther, let suspect { state.withLock { _ = $0.suspects[piece.layer, default: []].insert(suspect) } }
        return nil
    }

    /// The peers of one piece. None is asked once its layer is in doubt, or after too many late pieces.
    private struct Peers: LayerPeers {
        let pull: SharedPull
        let number: Int

        func fetch(within timeout: Duration, isLastResort: Bool) async throws -> NodeName? {
            let piece: LayerPieces.Piece = pull.pieces.all[number]
            let isAsked: Bool = pull.state.withLock { state in
                state.downloading.remove(number)
                return state.doubts[piece.layer] == nil && state.late < maxLate
            }
            let start: ContinuousClock.Instant = .now
            if isAsked {
                let peer: NodeName? = try await pull.parts.cluster.wholes.fetchWhole(
                    pull.image.id, number, into: pull.file, at: piece.offset, within: timeout,
                    isLastResort ? .last : .first)
                if let peer { return peer }
            }
            pull.state.withLock { state in
                if .now - start >= timeout { state.late += 1 }
                if !isLastResort { state.downloading.insert(number) }
            }
            return nil
        }
    }
}
