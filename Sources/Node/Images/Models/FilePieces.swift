import ChunkModel
import ChunkResolution
import Cluster
import Concurrency
import Glibc
import Integrity
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization

/// The pieces of one attempt to download a file. Each is fetched once, for this node and its peers. Thread-safe.
///
/// A piece stays in memory until the gate has appended it to its draft, from which peers are served afterwards. Only
/// pieces that peers request before this node needs them go to a scratch file.
final class FilePieces: FileSupplier, PieceRelay {
    /// What all downloads of one pull have in common.
    struct Source: Sendable {
        let origin: Reference
        let fetcher: LayerFetcher
        /// Nil if the model is not shared.
        let peers: FileSharing?
        let work: WorkQueue
        let scratchDirectory: String
        /// Pieces that the node may be fetching only for peers.
        let relays: SharedAllowance
        let reputation: PeerReputation = PeerReputation()
        /// Fetches for peers run outside the request's task, and need its credentials too.
        let requester: Requester? = RegistryClient.requester
    }

    /// Where pieces come from. Each digest mismatch leads to a later route.
    enum Route: Sendable { case peers, origin, pastCaches }

    /// A piece as a peer sent it.
    struct Evidence: Sendable {
        let piece: Int
        let peer: NodeName
        let digest: Digest
    }

    private struct Place: Sendable {
        let file: File
        /// Nil for a buffer in memory, which holds only this piece.
        let offset: UInt64?
    }

    private struct State {
        var phase: FilePhase = .queued
        var users: Int = 1
        var draft: File?
        var scratch: File?
        /// The draft has the pieces below `appended`, and this node has asked for those below `requested`.
        var appended: Int = 0
        var requested: Int = 0
        var held: [Int: Place] = [:]
        /// Held pieces that a peer may still be reading, so that their buffers cannot be reused.
        var lent: Set<Int> = []
        var spareBuffers: [File] = []
        var senders: [Int: NodeName] = [:]
        /// Pieces that are being downloaded from the origin, and so wait for no peer.
        var atOrigin: Set<Int> = []
        var isScratchFull: Bool = false

        var isActive: Bool { phase == .queued || phase == .running }
    }

    private static let maxSpareBuffers: Int = 2

    let file: SharedFile
    let source: Source
    let route: Route
    private let state: Mutex<State> = Mutex(State())
    let flights: SingleFlight<Int, Void> = SingleFlight()

    /// The caller is its first user.
    init(_ file: SharedFile, from source: Source, route: Route = .peers) {
        (self.file, self.source, self.route) = (file, source, route)
    }

    // MARK: - Phases

    var phase: FilePhase { state.withLock { $0.phase } }

    func retain() { state.withLock { $0.users += 1 } }

    func release() {
        let isUnfinished: Bool = state.withLock { state in
            state.users -= 1
            if state.users == 0, state.phase == .verified { state.phase = .released(.now) }
            return state.users == 0 && state.isActive
        }
        if isUnfinished { abandon() }
    }

    func start(draft: File) { state.withLock { ($0.phase, $0.draft) = (.running, draft) } }

    /// Frees the scratch file and all buffers.
    func noteVerified() { replaceState { State(phase: .verified, draft: $0.draft, appended: $0.appended) } }

    func abandon() { replaceState { _ in State(phase: .abandoned) } }

    private func replaceState(_ next: (State) -> State) {
        let old: State = state.withLock { state in
            let old: State = state
            state = next(old)
            state.users = old.users
            return old
        }
        for flight in flights.running.values { flight.cancel() }
        // Closing the last descriptor of a large unlinked file blocks.
        source.work.post { withExtendedLifetime(old) {} }
    }

    // MARK: - For this node

    /// A memory file that starts with the piece.
    func buffer(with number: Int) async throws -> File {
        state.withLock { $0.requested = max($0.requested, number + 1) }
        while true {
            try Task.checkCancellation()
            if let place = state.withLock({ $0.held[number] }) {
                guard let offset = place.offset else { return place.file }
                let (buffer, count): (File, Int) = (try emptyBuffer(), file.range(of: number).count)
                try await source.work.run { try buffer.writeAll(try place.file.bytes(at: offset, count: count), at: 0) }
                return buffer
            }
            let (flight, isNew): (Flight, Bool) = flights.begin(number) { try await self.fetch(number) }
            // A fetch for a peer may fail for its own reasons, such as a full scratch file.
            do { try await flight.wait() } catch { if isNew { throw error } }
        }
    }

    /// Notes that the draft has the next piece, and takes its buffer back.
    func noteAppended(_ buffer: File) {
        state.withLock { state in
            if state.lent.remove(state.appended) == nil, state.spareBuffers.count < Self.maxSpareBuffers {
                state.spareBuffers.append(buffer)
            }
            state.held[state.appended] = nil
            state.appended += 1
        }
    }

    /// Hashes the pieces that peers sent. It is called only after a mismatch, to find out later which peer was wrong.
    func evidence() async throws -> [Evidence] {
        let (draft, senders): (File?, [Int: NodeName]) = state.withLock { state in
            (state.draft, state.senders.filter { [end = state.appended] in $0.key < end })
        }
        guard let draft else { return [] }
        return try await senders.sorted { $0.key < $1.key }.concurrentMap(width: 2) { piece, peer in
            Evidence(piece: piece, peer: peer, digest: try await self.digest(of: piece, in: draft))
        }
    }

    /// Reports the peers whose pieces differ from this verified download.
    func blame(by evidence: [Evidence]) async {
        guard let draft = state.withLock({ $0.draft }) else { return }
        var liars: Set<NodeName> = []
        for item in evidence where !liars.contains(item.peer) {
            guard let right = try? await digest(of: item.piece, in: draft), right != item.digest else { continue }
            liars.insert(item.peer)
            source.peers?.noteWrongPiece(from: item.peer, of: file, source.reputation)
        }
    }

    private func digest(of piece: Int, in draft: File) async throws -> Digest {
        let range: Range<UInt64> = file.range(of: piece)
        return try await source.work.run { SHA256.hash(try draft.bytes(at: range.lowerBound, count: range.count)) }
    }

    // MARK: - For peers

    var residency: [UInt8] {
        var bits: [UInt8] = Array(repeating: 0, count: (file.pieceCount + 7) / 8)
        let (appended, held): (Int, [Int]) = state.withLock { ($0.appended, Array($0.held.keys)) }
        for piece in Array(0..<appended) + held { bits[piece / 8] |= 1 << UInt8(piece % 8) }
        return bits
    }

    func immediateAnswer(for number: Int) -> WholeAnswer? {
        lend(number).map { place in .here(place.file, from: place.offset ?? 0) { _ in } }
    }

    func isAtOrigin(_ number: Int) -> Bool { state.withLock { $0.atOrigin.contains(number) } }

    func mayRelay(_ number: Int, hasFailed: Bool) -> Bool {
        !hasFailed && state.withLock { $0.isActive && !$0.isScratchFull }
    }

    private func lend(_ number: Int) -> Place? {
        state.withLock { state in
            if number < state.appended, let draft = state.draft {
                return Place(file: draft, offset: file.range(of: number).lowerBound)
            }
            if state.held[number] != nil { state.lent.insert(number) }
            return state.held[number]
        }
    }

    func relay(_ number: Int) -> Flight? {
        guard source.relays.resize(0, to: 1) == 1 else { return nil }
        let (flight, isNew): (Flight, Bool) = flights.begin(number) { [self] in
            defer { _ = source.relays.resize(1, to: 0) }
            try await RegistryClient.$requester.withValue(source.requester) { try await fetch(number) }
        }
        if !isNew { _ = source.relays.resize(1, to: 0) }
        return flight
    }

    // MARK: - Fetching

    private func emptyBuffer() throws -> File {
        try state.withLock { $0.spareBuffers.popLast() } ?? File.memory(name: "piece")
    }

    private func fetch(_ number: Int) async throws {
        guard state.withLock({ $0.isActive }) else { throw CancellationError() }
        guard state.withLock({ number >= $0.appended && $0.held[number] == nil }) else { return }
        defer { state.withLock { _ = $0.atOrigin.remove(number) } }
        let buffer: File = try emptyBuffer()
        let blob: Descriptor = Descriptor(mediaType: "", digest: file.content.digest, size: file.content.size)
        let sender: NodeName? = try await source.fetcher.fetch(
            blob, piece: file.range(of: number), of: source.origin, bypassingCaches: route == .pastCaches,
            peers: Peers(download: self, number: number, buffer: buffer), into: buffer)
        var place: Place = Place(file: buffer, offset: nil)
        if state.withLock({ number >= $0.requested }) {
            do { place = try await source.work.run { try self.spill(number, from: buffer) } } catch {
                state.withLock { $0.isScratchFull = true }
                throw error
            }
        }
        state.withLock { if $0.isActive { ($0.held[number], $0.senders[number]) = (place, sender) } }
    }

    /// Writes a piece to the scratch file, which is sparse and has no name. It blocks.
    private func spill(_ number: Int, from buffer: File) throws -> Place {
        let (range, directory): (Range<UInt64>, String) = (file.range(of: number), source.scratchDirectory)
        guard SpaceRation.room(in: try FileSystemSpace(at: directory)) > LayerPieces.size else {
            throw SystemError(ENOSPC, "write", directory)
        }
        let scratch: File = try state.withLock { $0.scratch } ?? Self.unlinkedFile(in: directory)
        state.withLock { if $0.isActive { $0.scratch = scratch } }
        try scratch.writeAll(try buffer.bytes(at: 0, count: range.count), at: range.lowerBound)
        return Place(file: scratch, offset: range.lowerBound)
    }

    private static func unlinkedFile(in directory: String) throws -> File {
        let path: String = "\(directory)/pieces.\(UInt64.random(in: 0...UInt64.max))"
        let file: File = try File(path: path, flags: O_RDWR | O_CREAT | O_EXCL)
        unlink(path)
        return file
    }

    private struct Peers: LayerPeers {
        let download: FilePieces
        let number: Int
        let buffer: File

        func fetch(within timeout: Duration, isLastResort: Bool) async throws -> NodeName? {
            download.state.withLock { _ = $0.atOrigin.remove(number) }
            if download.route == .peers,
                let peer = try await download.source.peers?.fetch(
                    number, of: download.file, into: buffer, isLastResort ? .last : .first, download.source.reputation)
            {
                return peer
            }
            if !isLastResort { download.state.withLock { _ = $0.atOrigin.insert(number) } }
            return nil
        }
    }
}
