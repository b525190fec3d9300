import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import Downloads
import FetchScheduling
import Fetching
import Glibc
import ImageState
import Integrity
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization

/// Downloads whole files of models to the gate, which verifies them. Thread-safe.
package final class FilePuller: Sendable {
    package struct Job: Sendable {
        package let file: FileList.File
        package let layer: Digest
        package let access: FileAccess
        /// The gate has the file under another right, and keeps no second copy.
        package var isDuplicate: Bool = false
        /// The bytes that an interrupted download has left.
        var unfinished: UInt64 = 0

        package init(_ file: FileList.File, _ access: FileAccess) {
            (self.file, self.access, layer) = (file, access, file.content.layerID)
        }
    }

    /// What a running download has written to the gate. It is **not** verified.
    package struct Draft: Sendable {
        package let file: File
        package let repository: String
        package var size: UInt64
        /// The bytes that this attempt has from the origin itself, and not from a peer or an earlier download.
        package var fromOrigin: Range<UInt64>
    }

    /// Keeps finished downloads open to peers until it ends, for a model that cannot be opened yet. Thread-safe.
    package final class Hold: Sendable {
        private let downloads: Monitor<[FilePieces]> = Monitor([])

        package init() {}

        deinit { for download in downloads.withLock({ $0 }) { download.release() } }

        fileprivate func add(_ download: FilePieces) {
            download.retain()
            downloads.withLock { $0.append(download) }
        }
    }

    /// Files of one pull at once.
    private static let filesAtOnce: (preheat: Int, other: Int) = (3, 8)
    /// Pieces that are being fetched only for peers: 64 MiB of memory.
    private static let maxRelays: Int = 16
    /// Pieces of one file under way. 32 bring about 1.3 GB/s at 50 ms and 90 MB/s per connection, as much as one
    /// thread hashes. The window starts small, so that the gate can begin to hash early.
    private static let window: (least: Int, first: Int, most: Int) = (2, 6, 32)
    /// A piece that takes longer shows that the link is the limit. More pieces would only delay readers.
    private static let slowPiece: Duration = .seconds(3)
    private static let progressInterval: Duration = .milliseconds(200)

    package let ledger: FileLedger
    private let layers: LayerPuller
    /// Pieces beyond the smallest window, all files together.
    private let extraPieces: SharedAllowance
    private let directory: String
    private let relays: SharedAllowance = SharedAllowance(FilePuller.maxRelays)
    private let drafts: Mutex<[Digest: Draft]> = Mutex([:])

    /// - Parameter extraPieces: limit of pieces in memory, beyond two for each running file.
    package init(
        _ layers: LayerPuller, ledger: FileLedger, scratchDirectory: String, extraPieces: Int
    ) {
        (self.layers, self.ledger, directory) = (layers, ledger, scratchDirectory)
        self.extraPieces = SharedAllowance(extraPieces)
    }

    private var flights: SingleFlight<Digest, Void> { layers.engine.flights }

    /// The bytes that these files have yet to take on disk.
    package func unwritten(_ jobs: [Job]) -> UInt64 {
        drafts.withLock { drafts in jobs.reduce(0) { $0 + $1.file.size - (drafts[$1.layer]?.size ?? $1.unfinished) } }
    }

    /// Nil unless the file is being downloaded from this repository. Another one's draft may be another tenant's.
    package func draft(of layer: Digest, from repository: String) -> Draft? {
        drafts.withLock { $0[layer] }.flatMap { $0.repository == repository ? $0 : nil }
    }

    /// The job with what an interrupted download has left of its file.
    package func resuming(_ job: Job) async -> Job {
        guard job.file.size > LayerPieces.size else { return job }
        let found: Monitor<UInt64> = Monitor(0)
        // A flight keeps a draft from beginning meanwhile.
        let (flight, isNew): (SingleFlight<Digest, Void>.Flight, Bool) = flights.begin(job.layer) { [layers] in
            let bytes: UInt64 = await layers.gate.unfinishedBytes(job.layer, right: job.access.right)
            found.withLock { $0 = bytes }
        }
        if isNew { try? await flight.wait() }
        var resumed: Job = job
        resumed.unfinished = min(job.file.size, found.withLock { $0 })
        return resumed
    }

    /// Returns when the gate has each file, and the ledger admits its job. The gate then spares it in evictions.
    /// - Parameter progress: gets the number of bytes that are done.
    package func pull(
        _ jobs: [Job], from source: PieceSource, hold: Hold? = nil,
        progress: @escaping @Sendable (UInt64) -> Void = { _ in }
    ) async throws {
        // Every node takes the same order, so that they need the same pieces at about the same time.
        let queue: [(Job, FilePieces)] = jobs.sorted { ($0.file.size, $0.layer) > ($1.file.size, $1.layer) }.map {
            ($0, pieces(of: SharedFile($0.file.content, key: $0.access.key), from: source))
        }
        defer { for (_, download) in queue { download.release() } }
        await source.peers?.partTable.join(queue.map { $0.1 })
        let total: UInt64 = jobs.reduce(0) { $0 + $1.file.size }
        let finished: Monitor<Set<Digest>> = Monitor([])
        let reporter: Task<Void, any Error> = Task {
            var done: UInt64 = 0
            while true {
                let left: [Job] = finished.withLock { finished in jobs.filter { !finished.contains($0.layer) } }
                done = max(done, total - unwritten(left))
                progress(done)
                try await Task.sleep(for: Self.progressInterval)
            }
        }
        defer { reporter.cancel() }
        let width: Int = source.priority == .preheat ? Self.filesAtOnce.preheat : Self.filesAtOnce.other
        if jobs.contains(where: { $0.unfinished > 0 }) { source.hasBegun.withLock { $0 = true } }
        try await layers.engine.pulling(jobs.map(\.layer), at: source.priority) {
            _ = try await queue.concurrentMap(width: width) { job, download in
                try await self.pull(job, download)
                if download.phase == .verified { hold?.add(download) }
                finished.withLock { _ = $0.insert(job.layer) }
            }
        }
        reporter.cancel()
        _ = await reporter.result
        progress(total)
    }

    /// Has the gate spare a stored file in evictions. False if it is gone.
    package func keep(_ job: Job) async throws -> Bool {
        try await layers.keep(job.layer) { [gate = layers.gate] in try await gate.beginFile(job.file.content) != nil }
            ?? true
    }

    /// Sends the gate an attested file in full, so that it can judge its index. This grants no access.
    /// - Returns: the gate's error if the origin's bytes do not match the digest.
    func downloadAgain(_ file: FileContent, from origin: Reference) async throws -> AgentError? {
        let mismatch: Monitor<AgentError?> = Monitor(nil)
        let (flight, isNew): (SingleFlight<Digest, Void>.Flight, Bool) = flights.begin(file.layerID) { [self] in
            let download: FilePieces = pieces(
                of: SharedFile(file, key: nil), from: layers.source(origin, for: nil, peers: nil))
            defer {
                download.enter(.abandoned)
                drafts.withLock { $0[file.layerID] = nil }
            }
            // Readers are blocked, so it may take a reserved slot.
            try await layers.engine.writing(download.source.download(file.layerID, blob: file.digest, isFile: false)) {
                guard let draft = try await layers.gate.beginFile(file, again: true) else { return }
                let error: AgentError? = try await attempt(download, draft)
                mismatch.withLock { $0 = error }
            }
        }
        guard isNew else { throw AgentError(.incomplete, "file \(file.digest) is being downloaded") }
        try await flight.wait()
        return mismatch.withLock { $0 }
    }

    func pieces(of file: SharedFile, from source: PieceSource) -> FilePieces {
        FilePieces(file, from: source, scratchDirectory: directory, relays: relays)
    }

    private func pull(_ job: Job, _ download: FilePieces) async throws {
        while true {
            try Task.checkCancellation()
            download.retain()
            let (flight, isNew): (SingleFlight<Digest, Void>.Flight, Bool) = flights.begin(job.layer) { [self] in
                let claim: FileLedger.Claim = ledger.claim([job.layer: job.access])
                defer {
                    ledger.end(claim)
                    download.release()
                    drafts.withLock { $0[job.layer] = nil }
                }
                let entry = download.source.download(job.layer, blob: job.file.content.digest, isFile: true)
                try await layers.engine.writing(entry) { try await bring(job, download) }
                try await ledger.record(job.access, to: job.layer)
            }
            if isNew { return try await flight.wait() }
            download.release()
            // The other pull's result does not count: it may have another origin, and other rights.
            try? await flight.wait()
        }
    }

    private func bring(_ job: Job, _ pieces: FilePieces) async throws {
        if let data = job.file.data { return try await layers.gate.writeFile(job.file.content, bytes: data) }
        let isAdmitted: Bool = await ledger.admits(job.access, to: job.layer)
        defer { if job.isDuplicate || pieces.phase != .verified { pieces.enter(.abandoned) } }
        while let begun = try await layers.gate.beginFile(job.file.content, again: !isAdmitted) {
            let draft: File = job.file.size > LayerPieces.size ? try await resume(job) : begun
            let isResumed: Bool = try draft.size() > 0
            guard let mismatch = try await attempt(pieces, draft) else { return }
            // What an earlier download has left may be wrong, which is no fault of this one's sources.
            if !isResumed { layers.noteCorrupt(pieces.download, mismatch) }
            guard await isResumed ? true : pieces.download.noteDigestMismatch() else {
                throw RegistryError(
                    .digestMismatch,
                    "\(pieces.source.origin.name) serves corrupt data for \(job.file.path.debugDescription): "
                        + mismatch.message)
            }
            // The gate has discarded the draft, and with it the origin's pieces.
            pieces.enter(.queued)
        }
    }

    private func resume(_ job: Job) async throws -> File {
        do { return try await layers.gate.resumeFile(job.layer, right: job.access.right) } catch {
            await Task { await layers.gate.giveUpLayer(job.layer) }.value
            throw error
        }
    }

    /// Writes the rest of a file. Returns the gate's error if the bytes do not match the digest.
    private func attempt(_ pieces: FilePieces, _ draft: File) async throws -> AgentError? {
        let layer: Digest = pieces.file.layer
        do { try await write(pieces, to: draft) } catch {
            // A separate task, so that the request is sent even if this one is cancelled.
            await Task { await layers.gate.giveUpLayer(layer) }.value
            throw error
        }
        do throws(AgentError) { try await layers.gate.endLayer(layer) } catch {
            guard error.errno == EBADMSG else { throw error }
            return error
        }
        pieces.enter(.verified)
        pieces.download.confirm()
        return nil
    }

    /// Appends the pieces to the gate's draft, from which peers are served from then on.
    package func write(_ store: FilePieces, to draft: File) async throws {
        let (layer, download): (Digest, PieceDownload) = (store.file.layer, store.download)
        store.enter(.running)
        let first = Int(try draft.size() / LayerPieces.size)
        let start: UInt64 = UInt64(first) * LayerPieces.size
        let begun = Draft(file: draft, repository: store.source.origin.name, size: start, fromOrigin: start..<start)
        drafts.withLock { $0[layer] = begun }
        for number in 0..<first {
            let location = PieceTable.Location(file: draft, offset: download.table.range(of: number).lowerBound)
            download.table.move(number, from: nil, to: location)
        }
        var pieces: OrderedDownload<File> = download.pieces(
            of: layer, from: first, guaranteed: Self.window.least, extra: extraPieces, download.buffer)
        defer { pieces.close() }
        var window: Int = Self.window.first
        while let piece = try await pieces.next(window: window) {
            if piece.elapsed > Self.slowPiece {
                window = max(Self.window.first, window - 1)
            } else if piece.wasAwaited {
                window = min(Self.window.most, window * 2)
            }
            let range: Range<UInt64> = download.table.range(of: piece.number)
            try await layers.gate.appendLayer(layer, piece.value, count: range.count)
            download.table.move(piece.number, from: nil, to: PieceTable.Location(file: draft, offset: range.lowerBound))
            download.table.recycle(piece.value, of: piece.number)
            let isFromPeers: Bool = download.table.isFromPeers
            drafts.withLock { drafts in
                drafts[layer]?.size = range.upperBound
                if !isFromPeers, drafts[layer]?.fromOrigin.upperBound == range.lowerBound {
                    drafts[layer]?.fromOrigin = start..<range.upperBound
                }
            }
        }
    }
}
