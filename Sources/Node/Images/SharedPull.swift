import AgentTelemetry
import ChunkModel
import Cluster
import Concurrency
import Fetching
import Glibc
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization
import Telemetry

/// An image whose layers are pulled whole, on this node and on its peers: docs/internals/formats/lazy.md, "Full pulls among peers". Each piece comes here once, for this node and for all peers that ask for it. Thread-safe.
final class SharedPull: Sendable {
    struct Dependencies: Sendable {
        let cluster: ClusterNode
        let registry: RegistryClient
        /// Threads that read and write the file.
        let work: WorkQueue
        let metrics: AgentMetrics
        /// Keeps the download limits.
        var pipeline: FetchPipeline?
    }

    private enum Piece {
        case missing, coming
        /// It is in the file. The peer that gave it is nil for the registry.
        case here(NodeName?)
        /// It is in the file, and the layer is not what its digest says. This peer gave the piece.
        case doubtful(NodeName)
    }

    private struct State {
        var pieces: [Piece]
        var coming = 0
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
    }

    /// How long peers may take for a piece, before the registry is asked and once it has failed.
    private static let (peerPatience, lastPatience) = (Duration.seconds(30), Duration.seconds(15))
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
    private let news = Signal()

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
            return zip(pieces.all, state.pieces).reduce(0) { sum, piece in
                if case .here = piece.1 { return sum }
                return state.wanted.contains(piece.0.layer) ? sum + UInt64(piece.0.range.count) : sum
            }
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
        var fetch: Task<Void, any Error>?
        while true {
            let generation = news.generation
            let (piece, isBroken) = state.withLock { ($0.pieces[number], $0.isBroken) }
            if isBroken { return nil }
            switch piece {
            case .here:
                let piece = pieces.all[number]
                let bytes = try await parts.work.run { [file] in
                    try file.bytes(at: piece.offset, count: piece.range.count)
                }
                // The file may have been given up just now.
                return bytes.count == piece.range.count ? bytes : nil
            case .coming: await news.wait(after: generation)
            case .missing, .doubtful:
                // Throws if this call's own attempt has failed. One for a peer may have failed for other reasons.
                try await fetch?.value
                fetch = self.fetch(number, from: reference)
            }
            if Task.isCancelled {
                fetch?.cancel()
                throw CancellationError()
            }
        }
    }

    /// Whether peers gave a part of a layer.
    func isFromPeers(_ layer: Digest) -> Bool {
        state.withLock { state in
            zip(pieces.all, state.pieces).contains { if case .here(_?) = $1 { $0.layer == layer } else { false } }
        }
    }

    /// Notes that a layer is not what its digest says. True when peers gave a part, which comes from the registry next.
    /// Otherwise all of it is fetched again, past the caches on the way.
    func doubt(_ layer: Digest) -> Bool {
        let (gone, isOfPeers) = state.withLock { state in
            let here = pieces.all.indices.filter { number in
                if pieces.all[number].layer == layer, case .here = state.pieces[number] { true } else { false }
            }
            let given = here.filter { if case .here(_?) = state.pieces[$0] { true } else { false } }
            let gone = given.isEmpty ? here : given
            for number in gone {
                if case .here(let peer?) = state.pieces[number] {
                    state.pieces[number] = .doubtful(peer)
                } else {
                    state.pieces[number] = .missing
                }
            }
            state.doubts[layer] = max(state.doubts[layer] ?? 0, given.isEmpty ? 2 : 1)
            // They differ from a registry that was wrong too.
            if given.isEmpty { state.suspects[layer] = nil }
            return (gone, !given.isEmpty)
        }
        for number in gone { parts.cluster.note(piece: number, of: image.id, isHere: false) }
        return isOfPeers
    }

    /// Notes that a layer is what its digest says. So peers that gave other bytes were wrong, and not the registry.
    func confirm(_ layer: Digest) {
        let liars = state.withLock { state in
            state.confirmed.insert(layer)
            return state.suspects.removeValue(forKey: layer) ?? []
        }
        for peer in liars { parts.cluster.noteWrongPiece(of: peer, in: image.id) }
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

    func piece(_ number: Int, mayFetch: Bool, wait: Duration) async -> WholeAnswer {
        let end = ContinuousClock.now + wait
        var hasTried = false
        while true {
            let generation = news.generation
            let (piece, isWanted, isFull, isDownloading) = state.withLock { state in
                let isWanted = state.wanted.contains(pieces.all[number].layer)
                if case .here = state.pieces[number] { state.lastUse = .now }
                let piece = state.isBroken ? .missing : state.pieces[number]
                return (
                    piece, isWanted && !state.isBroken, state.coming >= Self.maxComing,
                    state.downloading.contains(number)
                )
            }
            switch piece {
            case .here: return .here(file, from: pieces.all[number].offset) { _ in }
            case .missing, .doubtful:
                guard mayFetch, isWanted, !hasTried else { return .absent }
                if isFull { return .coming }
                hasTried = true
                _ = fetch(number, from: origin)
                continue
            case .coming:
                // A node that may not have this one fetch could be the very node that this one waits for.
                guard mayFetch || isDownloading else { return .absent }
            }
            let left = end - .now
            guard left > .zero, !Task.isCancelled else { return .coming }
            await news.wait(after: generation, atMost: left)
        }
    }

    // MARK: - Fetching

    /// Begins to fetch a piece, unless another task did so just now.
    private func fetch(_ number: Int, from reference: Reference) -> Task<Void, any Error>? {
        var suspect: NodeName?
        let layer = pieces.all[number].layer
        let (isNew, doubts) = state.withLock { state in
            let doubts = state.doubts[layer] ?? 0
            switch state.pieces[number] {
            case .here, .coming: return (false, doubts)
            case .missing: break
            case .doubtful(let peer): suspect = peer
            }
            state.pieces[number] = .coming
            state.coming += 1
            return (true, doubts)
        }
        guard isNew else { return nil }
        return Task { [suspect] in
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
        parts.cluster.leave(whole: image.id)
        // If that fails, the space is free when the last user has ended.
        try? await parts.work.run { [file] in try file.truncate(to: 0) }
    }

    /// - Parameter doubts: those in the layer when this attempt began.
    private func end(_ number: Int, _ result: Piece, _ doubts: Int) {
        let isHere = state.withLock { state in
            state.coming -= 1
            state.downloading.remove(number)
            state.pieces[number] = result
            guard case .here(let peer) = result else { return false }
            // The layer may have turned out to be wrong meanwhile.
            if state.doubts[pieces.all[number].layer] ?? 0 == doubts { return true }
            state.pieces[number] = peer.map { .doubtful($0) } ?? .missing
            return false
        }
        if isHere { parts.cluster.note(piece: number, of: image.id, isHere: true) }
        news.wake()
    }

    /// Brings a piece into the file. Returns the peer that gave it; nil for the registry.
    private func bring(
        _ number: Int, from reference: Reference, _ suspect: NodeName?, isPastCaches: Bool
    ) async throws -> NodeName? {
        let piece = pieces.all[number]
        let peer = try await ask(number, .first)
        if peer == nil { state.withLock { _ = $0.downloading.insert(number) } }
        try await parts.pipeline?.pay(piece.range.count, isRegistry: peer == nil)
        if let peer { return peer }
        let bytes: [UInt8]
        do {
            bytes = try await parts.registry.piece(
                piece.range, of: piece.layer, size: piece.layerSize, in: reference, bypassingCaches: isPastCaches,
                metrics: parts.metrics)
        } catch {
            state.withLock { _ = $0.downloading.remove(number) }
            guard let peer = try await ask(number, .last) else { throw error }
            return peer
        }
        let isOther = try await parts.work.run { [file] () throws(SystemError) in
            let old = suspect == nil ? bytes : try file.bytes(at: piece.offset, count: bytes.count)
            try file.writeAll(bytes, at: piece.offset)
            return old != bytes
        }
        if isOther, let suspect { state.withLock { _ = $0.suspects[piece.layer, default: []].insert(suspect) } }
        return nil
    }

    private func ask(_ number: Int, _ round: ClusterNode.WholeRound) async throws(SystemError) -> NodeName? {
        let piece = pieces.all[number]
        let isAsked = state.withLock { $0.doubts[piece.layer] == nil && $0.late < Self.maxLate }
        guard isAsked else { return nil }
        let begin = ContinuousClock.now
        let patience = round == .first ? Self.peerPatience : Self.lastPatience
        let peer = try await parts.cluster.fetchWhole(
            image.id, number, into: file, at: piece.offset, within: patience, round)
        let elapsed = ContinuousClock.now - begin
        if peer != nil {
            parts.metrics.noteRange("peer", chunks: 0, bytes: UInt64(piece.range.count), elapsed: elapsed)
        } else if elapsed >= patience {
            state.withLock { $0.late += 1 }
        }
        return peer
    }
}
