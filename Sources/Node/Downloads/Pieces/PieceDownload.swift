import ChunkCore
import Cluster
import Concurrency
import FetchScheduling
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization

/// Holds the pieces of downloads on disk, for peers. `LayerSpool` does that for layers, and `FilePieces` for models.
package protocol PieceStore: Sendable {
    /// Whether peers are still asked before the origin.
    var waitsForPeers: Bool { get }
    func part(_ number: Int) -> PeerPart
    /// Writes a piece that has arrived. Nil if it stays in memory, for as long as this node has requested it.
    func keep(_ number: Int, from buffer: File, isRequested: Bool) async -> PieceTable.Location?
    func note(_ number: Int, isHere: Bool)
    /// Notes that no peer delivered a piece in time.
    func noteLatePiece()
}

/// Downloads a layer or a model's file in pieces. Each is fetched once, for this node and for the peers that request it.
/// Pieces have no published hashes, so the sink verifies the whole blob, and then calls `confirm` or
/// `noteDigestMismatch`.
package struct PieceDownload: Sendable {
    private typealias Flight = SingleFlight<Int, Void>.Flight

    /// The delays between the attempts for a piece.
    private static let backoff = Backoff(first: .seconds(1), limit: .seconds(8))
    /// Limit of a delay that the origin asks for.
    private static let maxRetryAfter: Duration = .seconds(300)

    package let table: PieceTable
    /// Nil if no piece is kept.
    let store: (any PieceStore)?
    package var source: PieceSource

    package init(table: PieceTable, store: (any PieceStore)?, source: PieceSource) {
        self.table = table
        self.store = store
        self.source = source
    }

    private var digest: Digest { table.blob.digest }

    /// Whether the origin is sending this node the whole blob. It then waits for no peer, and fetches for any.
    var receivesWholeBlob: Bool { source.ignoresRanges && table.pace.hasPiece }

    // MARK: - For this node

    /// The pieces in order, each in the form that `load` gives it. The caller closes it.
    /// - Parameter layer: the blob's name in the gate.
    package func pieces<Value>(
        of layer: Digest, from first: Int = 0, guaranteed: Int, extra: SharedAllowance,
        _ load: @escaping @Sendable (Int) async throws -> Value
    ) -> OrderedDownload<Value> {
        table.noteDownload(of: layer)
        return OrderedDownload(
            count: table.count, first: first, guaranteed: guaranteed, extra: extra,
            admit: { try await source.admit(UInt64(table.range(of: $0).count), of: layer) },
            fetch: { try await resuming($0, load) })
    }

    /// The piece's bytes. Unless the store has them, they are fetched again the next time.
    package func bytes(of number: Int) async throws -> [UInt8] { try await piece(number).bytes }

    /// The same, with the place that they were read from.
    func piece(_ number: Int) async throws -> (bytes: [UInt8], location: PieceTable.Location) {
        while true {
            let location: PieceTable.Location = try await self.place(of: number)
            guard location.offset != nil || table.move(number, from: location.file, to: nil) else { continue }
            guard let bytes = try await readIntact(number, at: location) else { continue }
            if location.offset == nil { table.recycle(location.file, of: number) }
            return (bytes, location)
        }
    }

    /// A memory file that starts with the piece.
    package func buffer(with number: Int) async throws -> File {
        let location: PieceTable.Location = try await self.place(of: number)
        guard location.offset != nil else { return location.file }
        let (buffer, bytes): (File, [UInt8]) = (try table.emptyBuffer(), try await read(number, at: location))
        try await source.work.run { try buffer.writeAll(bytes, at: 0) }
        return buffer
    }

    /// Repeats the fetch of a piece while the origin is unavailable.
    private func resuming<Value>(_ number: Int, _ load: (Int) async throws -> Value) async throws -> Value {
        var (retries, end): (Int, ContinuousClock.Instant) = (0, .now)
        defer { if retries > 0 { source.stalls.end(source.origin.name) } }
        while true {
            do {
                let value: Value = try await load(number)
                if table.count > 1 { source.hasBegun.withLock { $0 = true } }
                return value
            } catch let error as RegistryError {
                if retries == 0 { end = .now + source.timeout }
                let backoff: Duration = Self.backoff.delay(afterFailures: retries + 1)
                let pause: Duration = min(Self.maxRetryAfter, max(error.retryAfter ?? .zero, backoff))
                // An outage at the very start of a pull is reported at once.
                let hasBegun: Bool = number > 0 || source.hasBegun.withLock { $0 }
                // containerd takes such a pull over, and applies its own timeout.
                if error.isSilence { throw error }
                let isRefusedByCDN: Bool = error.mayPass && source.origin.originKind == .hub
                guard error.code == .rateLimited || hasBegun && (error.isOutage || isRefusedByCDN),
                    .now + pause <= end
                else { throw error }
                if retries == 0 { source.stalls.begin(source.origin.name, error: error.message) }
                retries += 1
                try await Task.sleep(for: pause)
            }
        }
    }

    /// Fetches the piece if it is missing.
    func place(of number: Int) async throws -> PieceTable.Location {
        while true {
            try Task.checkCancellation()
            if let location = table.request(number) { return location }
            let (flight, isNew): (Flight, Bool) = table.flights.begin(number) { try await fetch(number) }
            do { try await flight.wait() } catch  where isNew {
                flight.cancel()
                throw error
            } catch {
                // That fetch was for a peer or for another pull, and may have failed for its own reasons.
            }
        }
    }

    private func read(_ number: Int, at location: PieceTable.Location) async throws -> [UInt8] {
        try await source.work.run {
            try location.file.bytes(at: location.offset ?? 0, count: table.range(of: number).count)
        }
    }

    /// Nil if the store has lost or damaged the piece, which is then missing.
    func readIntact(_ number: Int, at location: PieceTable.Location) async throws -> [UInt8]? {
        guard let checksum = location.checksum else { return try await read(number, at: location) }
        let bytes: [UInt8]? = try? await read(number, at: location)
        if let bytes, await source.work.run({ PieceChecksum(bytes) }) == checksum { return bytes }
        if table.move(number, from: location.file, to: nil) { store?.note(number, isHere: false) }
        return nil
    }

    private func fingerprint(_ number: Int, at location: PieceTable.Location) async throws -> PieceFingerprint {
        let start: UInt64 = location.offset ?? 0
        let range: Range<UInt64> = start..<start + UInt64(table.range(of: number).count)
        return try await source.work.run { try PieceFingerprint(range, of: location.file) }
    }

    // MARK: - Verdicts

    /// Notes that the blob does not match its digest. What peers sent comes from the origin next. If they sent nothing,
    /// all of it does, past the caches on the way. False if that has been tried.
    package func noteDigestMismatch() async -> Bool {
        // The fingerprints show later which peer was wrong.
        var fingerprints: [Int: PieceFingerprint] = [:]
        for (number, location) in table.locationsFromPeers {
            fingerprints[number] = await tolerating("cannot read a peer's piece") {
                try await fingerprint(number, at: location)
            }
        }
        let (dropped, isWorthRetrying): ([Int], Bool) = table.noteDigestMismatch(fingerprints)
        for number in dropped { store?.note(number, isHere: false) }
        return isWorthRetrying
    }

    /// Notes that the blob matches its digest. So peers that sent other bytes were wrong, and not the origin.
    package func confirm() {
        for (peer, numbers) in table.confirm() {
            let parts: [PeerPart] = numbers.compactMap { store?.part($0) }
            source.peers?.transfers.report(parts, of: digest, in: source.origin.name, from: peer)
        }
    }

    // MARK: - For peers

    /// Answers a peer's request. `mayFetch` and `wait` are those of `PartProvider`.
    /// - Parameter relays: bounds the pieces that are fetched only for peers; nil if none may be.
    package func answer(_ number: Int, mayFetch: Bool, wait: Duration, relays: SharedAllowance?) async -> PartAnswer {
        let end: ContinuousClock.Instant = .now + wait
        let mayFetch: Bool = mayFetch || receivesWholeBlob
        var hasWaited: Bool = false
        if mayFetch { table.noteRelayed(number) }
        while true {
            // These are read before the piece is looked up, since its fetch may end in between.
            var flight: Flight? = table.flights.running[number]
            let isAtOrigin: Bool = table.state(of: number) == .atOrigin
            if let location = table.lend(number) {
                if location.checksum != nil, (try? await readIntact(number, at: location)) == nil { return .absent }
                return .here(location.file, from: location.offset ?? 0) { isSent in
                    if isSent { source.onSent?(UInt64(table.range(of: number).count)) }
                }
            }
            if flight == nil, mayFetch, !hasWaited, let relays {
                flight = relay(number, relays)
                if flight == nil { return .coming }
            }
            // A peer that is not a child could be the node that this fetch waits for.
            guard let flight, mayFetch || isAtOrigin else { return .absent }
            guard .now < end, !Task.isCancelled else { return .coming }
            // After a failure the piece is still missing.
            try? await flight.wait(atMost: end - .now)
            hasWaited = true
        }
    }

    private func relay(_ number: Int, _ relays: SharedAllowance) -> Flight? {
        guard relays.resize(0, to: 1) == 1 else { return nil }
        let (flight, isNew): (Flight, Bool) = table.flights.begin(number) {
            defer { _ = relays.resize(1, to: 0) }
            try await fetch(number)
        }
        if !isNew { _ = relays.resize(1, to: 0) }
        return flight
    }

    // MARK: - Fetching

    private func fetch(_ number: Int) async throws {
        guard let attempt: PieceTable.Attempt = table.attempt(number) else { return }
        defer { table.end(attempt) }
        // The bytes go to memory first, so that a slow disk does not block a transfer thread.
        let buffer: File = try table.emptyBuffer()
        let sender: NodeName? = try await receive(attempt, into: buffer)
        let memory = PieceTable.Location(file: buffer, offset: nil)
        // The mirror may pass a peer's piece on without keeping it.
        let needsFingerprint: Bool = attempt.isDisputed || sender != nil && source.isForMirror
        let fingerprint: PieceFingerprint? = needsFingerprint ? try await fingerprint(number, at: memory) : nil
        let kept: PieceTable.Location? = await store?.keep(number, from: buffer, isRequested: table.isRequested(number))
        if kept != nil { table.recycle(buffer, of: number) }
        if table.finish(attempt, at: kept ?? memory, from: sender, fingerprint) { store?.note(number, isHere: true) }
    }

    /// Returns the peer that sent the piece, if one did.
    private func receive(_ attempt: PieceTable.Attempt, into buffer: File) async throws -> NodeName? {
        let range: Range<UInt64> = table.range(of: attempt.number)
        if attempt.route == .peers, !source.isForMirror, let local = source.engine.localBlobs.withLock({ $0 }),
            let bytes = await local.piece(attempt.number, of: table.blob, in: source.origin, fetcher: source.fetcher)
        {
            try await source.work.run { try buffer.writeAll(bytes, at: 0) }
            return nil
        }
        let sender: NodeName? = try await source.fetcher.fetch(
            table.blob, piece: range, of: source.origin, bypassingCaches: attempt.route == .pastCaches,
            isAwaited: source.isAwaited(digest),
            peers: { try await askPeers(attempt, buffer, $0, isLastResort: $1) }, into: buffer)
        source.stalls.note(source.origin.name, isFromPeer: sender != nil)
        return sender
    }

    /// Finds out whether a slow origin explains a peer's delay, unless it is cancelled before that matters.
    private func probeOrigin() async {
        guard table.blob.size > OriginPace.probeBytes, (try? await Task.sleep(for: OriginPace.probeDelay)) != nil,
            table.beginProbe()
        else { return }
        // Other pieces need the result, even if this one arrives meanwhile.
        Task {
            let time: Duration? = await source.fetcher.time(
                toRead: OriginPace.probeBytes, of: digest, in: source.origin, atMost: OriginPace.probeTimeout)
            if let time { table.noteProbe(took: time) }
        }
    }

    private func askPeers(
        _ attempt: PieceTable.Attempt, _ buffer: File, _ timeout: Duration, isLastResort: Bool
    ) async throws -> NodeName? {
        table.note(attempt, isAtOrigin: false)
        if attempt.route == .peers, let store, isLastResort || store.waitsForPeers && !receivesWholeBlob {
            let part: PeerPart = store.part(attempt.number)
            let start: ContinuousClock.Instant = .now
            let followsPace: Bool = source.isForMirror && !isLastResort
            let probe: Task<Void, Never>? = followsPace ? Task { await probeOrigin() } : nil
            defer { probe?.cancel() }
            let pacedTime: @Sendable () -> Duration? = { followsPace ? table.pace.timeForPeers(usual: timeout) : nil }
            let peer: NodeName? = try await source.peers?.transfers.fetch(
                part, of: source.origin.name, into: buffer, within: followsPace ? OriginPace.longestWait : timeout,
                isLastResort: isLastResort, isBackground: { table.isBackground(attempt.number, for: source) },
                shorterTimeout: pacedTime)
            if let peer { return peer }
            if .now - start >= pacedTime() ?? timeout { store.noteLatePiece() }
        }
        table.note(attempt, isAtOrigin: !isLastResort)
        return nil
    }
}
