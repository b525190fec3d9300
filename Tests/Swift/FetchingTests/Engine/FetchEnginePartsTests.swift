import ChunkCore
import HTTPTransfer
import Integrity
import LinuxSystem
import Logging
import OCISpec
import RegistryClient
import Synchronization
import Telemetry
import TestSupport
import Testing
import Zstandard

@testable import AgentTelemetry
@testable import Catalogue
@testable import FetchScheduling
@testable import Fetching

/// The parts of the fetch engine, each without the engine's thread.
@Suite(.timeLimit(.minutes(1))) struct FetchEnginePartsTests {
    /// Sends its bytes at once. Without bytes it cannot be asked.
    private struct FixedSource: ChunkSource {
        var bytes: [UInt8]?
        var end = RangeEnd("fixed")
        var isThrottled = false

        func begin(_ request: SourceRequest) -> SourceExchange? {
            guard let bytes else { return nil }
            return SourceExchange(resume: {}) { sink in
                if isThrottled { request.throttled.increment() }
                _ = bytes.withUnsafeBytes(sink)
                return end
            }
        }
    }

    /// Sends chunks as a peer does. Those that are shorter than a chunk are frames.
    private struct FramingSource: ChunkSource {
        let chunks: [[UInt8]]
        let client = TransferClient(limits: TransferLimits())

        func begin(_ request: SourceRequest) -> SourceExchange? {
            SourceExchange(framed: client.makeControl()) { sink in
                for chunk in chunks {
                    for half in [chunk.prefix(3), chunk.dropFirst(3)] {
                        _ = half.withUnsafeBytes {
                            sink($0, chunk.count < chunkSize ? PeerFrame(size: chunk.count) : nil)
                        }
                    }
                }
                return RangeEnd("peer")
            }
        }
    }

    private static let chunkSize = 4096
    private let metrics = AgentMetrics()
    private let logger = Logger(label: "test") { _ in SwiftLogNoOpLogHandler() }
    private var blobTable = FetchBlobTable()
    private var sources = SourceTable(
        registries: FixedSource(), stores: [("store/a", FixedSource()), ("store/b", FixedSource())], peers: nil)
    private var scheduler = FetchScheduler()

    private func digest(_ number: Int) throws -> Digest {
        try #require(Digest(rawBytes: [UInt8](repeating: UInt8(number), count: 32)))
    }

    /// Attaches and registers a blob of four chunks. `resident` has one bit per chunk.
    private mutating func addBlob(_ number: Int, resident: UInt8 = 0) throws -> BlobID {
        let name = try digest(number)
        let size = UInt64(4 * Self.chunkSize)
        let index = try ChunkIndex(chunks: (1...4).map { (UInt64($0 * Self.chunkSize), try digest(100 + $0)) })
        let id = blobTable.attach(
            BlobAttachment(
                key: BlobKey(blob: name, index: name), handle: UInt32(number), chunkCount: 4, rawSize: size,
                residency: [resident]))
        let description = BlobDescription(
            layout: BlobLayout(raw: index),
            origins: [ImageOrigin(reference: try Reference("one.example/app:1"), provenAt: 1)],
            stored: Descriptor(mediaType: "", digest: name, size: size), form: .chunks(.raw), manifest: name)
        sources.add(description, isMounted: true, to: &blobTable[id])
        scheduler.register(id, description.layout)
        return id
    }

    private func keys(_ blob: BlobID, _ chunks: Int...) -> [ChunkKey] { chunks.map { ChunkKey(blob, $0) } }

    // MARK: - OriginUpdates

    @Test mutating func changedOriginsAreCollectedOnceAndWaitWhileABlobIsComplete() throws {
        let incomplete = try addBlob(1)
        let complete = try addBlob(2, resident: 0b1111)
        var updates = OriginUpdates()
        for id in [incomplete, complete, incomplete] { updates.noteChange(of: &blobTable[id]) }
        let taken = (0..<2).map { _ in updates.takeChanged() }
        #expect(taken == [[incomplete], []])
        #expect(blobTable[complete].hasStaleOrigins)

        let isNew = (0..<2).map { _ in sources.updateOrigins(of: &blobTable[complete], in: &scheduler) }
        #expect(isNew == [true, false])
        #expect(!blobTable[complete].hasStaleOrigins)
    }

    // MARK: - SourceTable

    @Test mutating func storesComeFirstAndLayerSourcesLast() throws {
        let blob = try addBlob(1)
        let found = [try digest(1): [try Reference("two.example/other")]]
        let isNew = (0..<2).map { _ in sources.add(layerSources: found, to: &blobTable[blob]) }
        #expect(isNew == [true, false])
        let origins = sources.origins(of: blobTable[blob]).map(\.origin)
        #expect(
            origins.map { sources.name(of: .registry($0.origin), blobTable[blob]) }
                == ["store/a", "store/b", "registry/one.example", "registry/two.example"])
        #expect(origins.last?.isProven == false)
        #expect(sources.storeNames == ["store/a", "store/b"])
    }

    @Test mutating func thousandsOfImagesAndRepositoriesLeaveOnlyWhatTheBaseNeeds() throws {
        let base = try addBlob(1)
        let given = try #require(blobTable[base].description)
        let before: Int = blobTable.footprint
        for number in 0..<5000 {
            let name: Digest = SHA256.hash(Array("\(number)".utf8))
            let reference = try Reference("one.example/app\(number)")
            let own = blobTable.attach(
                BlobAttachment(
                    key: BlobKey(blob: name, index: name), handle: UInt32(100 + number), chunkCount: 4, rawSize: 1,
                    residency: [0]))
            for (id, stored) in [(base, given.stored), (own, Descriptor(mediaType: "", digest: name, size: 1))] {
                let description = BlobDescription(
                    layout: given.layout, origins: [ImageOrigin(reference: reference, provenAt: 1)], stored: stored,
                    form: given.form, manifest: name)
                blobTable.changeImages(of: id) { sources.add(description, isMounted: true, to: &$0) }
            }
            _ = sources.add(layerSources: [given.stored.digest: [reference]], to: &blobTable[base])
            blobTable.noteAccess(ChunkKey(own, 0), isMiss: true, now: .zero)
            blobTable.changeImages(of: base) { $0.images.remove(name) }
            blobTable.remove(own)
            // A late answer for the blob must not bring it back.
            blobTable[own].setResident(0)
            _ = sources.sweep(&blobTable)
            try #require(sources.repositories.count < RepositoryTable.leastSweep)
        }
        #expect(blobTable.count == 1 && blobTable.footprint <= before + 1)
        let names = blobTable[base].images.sources.map { sources.repositories[$0.origin.origin]?.name }
        #expect(names == ["one.example/app"] + (4992..<5000).reversed().map { "one.example/app\($0)" })
    }

    @Test func withoutAClusterPeersAreNoSource() throws {
        #expect(sources[.peer(try #require(NodeName("node")), fetch: false)] == nil)
        #expect(sources[.registry] != nil)
    }

    // MARK: - ChunkLocator

    @Test mutating func onlyResidentCopiesAreSources() throws {
        let scratch = try TemporaryDirectory()
        let locator = ChunkLocator(
            catalogue: try Catalogue(path: scratch.path + "/db"), peers: nil, metrics: metrics,
            mayCopy: { _, _ in true })
        let (wanted, absent, resident) = (try addBlob(1), try addBlob(2), try addBlob(3, resident: 1))
        let locations = [wanted, absent, resident].map { ChunkLocation(blob: blobTable[$0].key, chunk: 0) }
        let located = locator.sources(for: [(ChunkKey(wanted, 0), locations)], blobTable, scheduler)
        #expect(located.map(\.sources) == [[.local(ChunkKey(resident, 0)), .registry]])
    }

    // MARK: - RangeRunner

    @Test mutating func aRangeFillsTheGateAndReturnsItsOutcome() throws {
        let blob = try addBlob(1)
        let description = try #require(blobTable[blob].description)
        let (mine, theirs) = try PacketSocket.pair()
        try theirs.setReceiveTimeout(seconds: 10)
        let gate = GateConnection(number: 1, socket: mine)
        let results = FetchEventQueue()
        let arena = try Arena(slotSize: Self.chunkSize, slotCount: SlotPool.Limits().slots)
        var runner = RangeRunner(
            arena: arena, decoders: try DecodePool(threads: 0), results: results, metrics: metrics, logger: logger)
        let plan = RangePlan(
            id: 7, blob: blob, source: .registry, chunks: 2..<3, stored: description.layout.storedRange(of: 2..<3),
            rank: .demand, bypassCaches: false, repair: false, wait: .zero)
        let request = SourceRequest(
            plan: plan, blob: blobTable[blob].key, description: description, reference: description.reference,
            trace: nil)
        let source = FixedSource(
            bytes: [UInt8](repeating: 9, count: Self.chunkSize), end: RangeEnd("fixed", usesCheckpoints: false),
            isThrottled: true)
        let started = [FixedSource(), source].map { runner.start(request, from: $0, to: gate, handle: 1, now: .zero) }
        #expect(started == [false, true])

        let frame = try #require(try theirs.receive(limit: GateProtocol.maxFrameSize))
        guard case (.fill(let at, let slot, _, _), _) = try GateProtocol.decodeRequest(frame.bytes),
            case .result(.rangeEnded(7, 1, let end)) = results.take(until: .now.adding(milliseconds: 10_000)).first
        else {
            Issue.record("expected a fill, then the end of the range")
            return
        }
        #expect(at.chunk == 2 && arena.slot(slot).allSatisfy { $0 == 9 })
        #expect(end.usesCheckpoints == false)
        let events = runner.measurements(now: .seconds(10))
        #expect(events.first == .throttled(range: 7))
        guard case .progress(let samples)? = events.last else {
            Issue.record("expected the progress of the range")
            return
        }
        #expect(samples.map(\.bytes) == [Self.chunkSize] && samples.allSatisfy { $0.firstByte >= .zero })
        #expect(runner.measurements(now: .seconds(10)).isEmpty)
        #expect(runner.remove(7)?.plan == plan)

        runner.slots.giveBack(slot, connection: 1)
        runner.restArena(isSchedulerIdle: true, now: try #require(runner.arenaRelease))
        #expect(runner.arenaRelease == nil && arena.slot(slot).allSatisfy { $0 == 0 })
    }

    @Test mutating func theFramesOfAPeerAreDecodedAndABadOneNeverReachesTheGate() throws {
        let blob = try addBlob(1)
        let description = try #require(blobTable[blob].description)
        let (mine, theirs) = try PacketSocket.pair()
        try theirs.setReceiveTimeout(seconds: 30)
        let results = FetchEventQueue()
        let arena = try Arena(slotSize: Self.chunkSize, slotCount: SlotPool.Limits().slots)
        var runner = RangeRunner(
            arena: arena, decoders: try DecodePool(threads: 1), results: results, metrics: metrics, logger: logger)
        let plan = RangePlan(
            id: 7, blob: blob, source: .peer(try #require(NodeName("a")), fetch: false), chunks: 0..<4,
            stored: description.layout.storedRange(of: 0..<4), rank: .demand, bypassCaches: false, repair: false,
            wait: .zero)
        func frame(_ byte: UInt8, count: Int = Self.chunkSize) throws -> [UInt8] {
            try [UInt8](repeating: byte, count: count).withUnsafeBytes { try FrameCompressor().compress($0) }
        }
        let source = FramingSource(chunks: [
            try frame(10), [UInt8](repeating: 11, count: Self.chunkSize), try frame(12, count: 1 << 20), try frame(13),
        ])
        let request = SourceRequest(
            plan: plan, blob: blobTable[blob].key, description: description, reference: description.reference,
            trace: nil)
        let gate = GateConnection(number: 1, socket: mine)
        let isStarted = runner.start(request, from: source, to: gate, handle: 1, now: .zero)
        try #require(isStarted)

        var filled: Set<UInt32> = []
        for _ in 0..<3 {
            let message = try #require(try theirs.receive(limit: GateProtocol.maxFrameSize))
            guard case (.fill(let at, let slot, _, _), _) = try GateProtocol.decodeRequest(message.bytes) else {
                continue
            }
            #expect(arena.slot(slot).allSatisfy { $0 == 10 + at.chunk })
            filled.insert(at.chunk)
        }
        #expect(filled == [0, 1, 3])
        var events = results.take(until: .now.adding(milliseconds: 30_000))
        if events.count < 2 { events += results.take(until: .now.adding(milliseconds: 30_000)) }
        guard case .result(.undecodable(ChunkKey(blob, 2), plan))? = events.first,
            case .result(.rangeEnded(7, 4, _))? = events.last
        else {
            Issue.record("expected the bad frame, then the end of the range")
            return
        }
        #expect(metrics.fetchedBytes["peer"].value == UInt64(4 * Self.chunkSize))
    }

    // MARK: - MissTracker

    @Test mutating func theDeadlineIsExtendedWhileAReaderWaitsForASource() throws {
        let key = ChunkKey(try addBlob(1), 0)
        let outage = FetchLimits.Outage(deadline: .seconds(600), gateDeadline: .seconds(30))
        var misses = MissTracker(recorder: SpanRecorder(), metrics: metrics, logger: logger)
        _ = scheduler.handle(.miss(key), now: .zero)
        misses.noteMiss(key, of: blobTable[key.blob], now: .zero)
        // A second reader of the chunk does not restart the clock.
        misses.noteMiss(key, of: blobTable[key.blob], now: .seconds(4))
        let answers = [0, 4, 5, 6, 10].map { misses.needsExtension(outage, scheduler, now: .seconds($0)) }
        #expect(answers == [false, false, true, false, true])
        misses.noteFinished(key, of: blobTable[key.blob], true, .registry, sources, now: .seconds(11))
        #expect(misses.nextCheck == nil)
    }

    // MARK: - Read-ahead

    @Test mutating func neighborsOfAMissAreFetchedOnlyFromADistantSourceAndWithoutATrace() throws {
        let blob = try addBlob(1, resident: 0b0001)
        func around(_ chunk: Int, _ roundTrip: RoundTrip) -> [Int] {
            blobTable[blob].readAround(chunk, .init(), roundTrip) { $0 == ChunkKey(blob, 2) }
        }
        #expect(around(1, .negligible) == [])
        #expect(around(1, RoundTrip(chunks: 8)) == [3])
        blobTable[blob].setTraced(1..<2)
        #expect(around(1, RoundTrip(chunks: 8)) == [])
    }

    // MARK: - BulkJobs

    @Test func aJobAsksForMoreThanItsLinkCanHaveInFlight() {
        #expect(LinkEstimate.unmeasured.bulkChunks == 96)
        for rate in [125e6, 1e9, 12.5e9] {
            let link = LinkEstimate(latency: .milliseconds(50), bandwidth: rate)
            #expect(link.bulkChunks / 2 * (512 << 10) >= link.windowBytes)
        }
    }

    @Test mutating func aPrefetchRequestsAbsentChunksAndReportsThem() throws {
        let blob = try addBlob(1, resident: 0b0101)
        let outcome = Mutex<BulkJob.Outcome?>(nil)
        var bulk = BulkJobs(hydrationRate: nil, metrics: metrics)
        bulk.start(
            .init(
                id: 1, kind: .prefetch, portions: [.init(blobTable[blob].key)], delay: .seconds(1),
                completion: { result in outcome.withLock { $0 = result } }), &blobTable, now: .zero)
        #expect(bulk.due(at: .zero).isEmpty && bulk.due(at: .seconds(1)) == [0])
        #expect(bulk.batch(of: 0, blobTable, scheduler, Recordings(), now: .seconds(1))?.keys == keys(blob, 1, 3))
        for (chunk, isResident) in [(1, true), (3, false)] {
            #expect(outcome.withLock { $0 == nil })
            bulk.noteFinished(ChunkKey(blob, chunk), isResident, .registry, blobTable, now: .seconds(2))
            bulk.endFinished(blobTable, now: .seconds(2))
        }
        let result = try #require(outcome.withLock { $0 })
        #expect(result.filled == 1 && result.failed == 1 && result.fetchedBytes == Self.chunkSize)
    }

    @Test mutating func aTurnLooksAtFewOfAThousandHydrationsAndAllGetTheirTurn() throws {
        let blob = try addBlob(1, resident: 0b1111)
        var bulk = BulkJobs(hydrationRate: nil, metrics: metrics)
        for id: UInt64 in 1...1000 {
            bulk.start(
                .init(id: id, kind: .hydration, portions: [.init(blobTable[blob].key)], delay: .seconds(60)),
                &blobTable,
                now: .zero)
        }
        bulk.rotate(now: .zero)
        #expect(bulk.activeCount == 0 && bulk.nextStart == .seconds(60))
        bulk.hasten(500, to: .seconds(1))
        bulk.stop(501)
        bulk.rotate(now: .seconds(1))
        #expect(bulk.activeCount == 1)
        var ended: Int = 0
        for second in 60..<100 {
            let now: Duration = .seconds(second)
            bulk.rotate(now: now)
            let active: Int = bulk.activeCount
            #expect(active <= BulkJobs.maxHydrating)
            for job in bulk.due(at: now) { _ = bulk.batch(of: job, blobTable, scheduler, Recordings(), now: now) }
            bulk.endFinished(blobTable, now: now)
            ended += active - bulk.activeCount
        }
        #expect(ended == 999 && bulk.nextStart == nil)
    }

    @Test mutating func hydrationWaitsForRecordingsAndForSpace() throws {
        let blob = try addBlob(1)
        var bulk = BulkJobs(hydrationRate: nil, metrics: metrics)
        bulk.start(
            .init(id: 1, kind: .hydration, portions: [.init(blobTable[blob].key)], delay: .zero), &blobTable, now: .zero
        )
        var recordings = Recordings()
        // The first call begins the pacer's rest.
        #expect(bulk.batch(of: 0, blobTable, scheduler, recordings, now: .zero) == nil)
        recordings.start(2, of: [blob])
        #expect(bulk.batch(of: 0, blobTable, scheduler, recordings, now: .seconds(1)) == nil)
        recordings.end(2)
        bulk.hydrationAllowed = []
        #expect(bulk.batch(of: 0, blobTable, scheduler, recordings, now: .seconds(1)) == nil)
        bulk.hydrationAllowed = [1]
        #expect(bulk.batch(of: 0, blobTable, scheduler, recordings, now: .seconds(2))?.keys == keys(blob, 0, 1, 2, 3))
    }

    @Test mutating func aLayerThatNoPeerHasIsHydratedAtOnce() throws {
        let (shared, exposed) = (try addBlob(1), try addBlob(2))
        let work = OptionalWork(processors: 2, now: { .zero }, usage: { nil })
        work.noteAwaitedWork()
        var bulk = BulkJobs(hydrationRate: 1, optionalWork: work, metrics: metrics)
        bulk.usesIdleDisk = true
        let portions = [shared, exposed].map { FetchEventQueue.Portion(blobTable[$0].key) }
        bulk.start(.init(id: 1, kind: .hydration, portions: portions, delay: .seconds(10)), &blobTable, now: .zero)
        bulk.hasten(1, to: .seconds(1), exposedTo: .zero)
        blobTable[exposed].noteAccess(0, isMiss: false, now: .zero)
        func requested(until milliseconds: Int, peersHave: [BlobID]) -> [ChunkKey] {
            // The pacer rests during the first call that reaches it.
            [milliseconds - 100, milliseconds - 50, milliseconds].flatMap { time -> [ChunkKey] in
                let now = Duration.milliseconds(time)
                bulk.updateExposure(blobTable, now: now) { peersHave.map { blobTable[$0].key }.contains($0) }
                let keys = bulk.due(at: now).flatMap {
                    bulk.batch(of: $0, blobTable, scheduler, Recordings(), now: now)?.keys ?? []
                }
                for key in keys { blobTable[key.blob].setResident(key.chunk) }
                return keys
            }
        }
        #expect(requested(until: 100, peersHave: [shared, exposed]) == [])
        #expect(requested(until: 500, peersHave: [shared]) == keys(exposed, 0, 1, 2, 3))
    }

    /// The delay of the hydration, the second of the last new read, and the second of the first batch.
    @Test(arguments: [(1, 3, 5), (1, 99, 12), (0, 99, 2)])
    mutating func hydrationYieldsToAStartForALimitedTime(delay: Int, lastRead: Int, expected: Int) throws {
        let blob = try addBlob(1)
        var bulk = BulkJobs(hydrationRate: nil, metrics: metrics)
        bulk.start(
            .init(id: 1, kind: .hydration, portions: [.init(blobTable[blob].key)], delay: .seconds(delay)), &blobTable,
            now: .zero
        )
        // The pacer rests during the first call that reaches it.
        let first = (1...20).first { second in
            if second <= lastRead { blobTable[blob].noteAccess(0, isMiss: false, now: .seconds(second)) }
            return bulk.batch(of: 0, blobTable, scheduler, Recordings(), now: .seconds(second)) != nil
        }
        #expect(first == expected)
    }

    @Test(arguments: [
        (BulkJob.Kind.hydration, 1, true), (.retention, 0, true), (.hydration, 0, false), (.prefetch, 0, false),
        (.replay, 0, false),
    ])
    mutating func onlyOptionalJobsYieldToAnotherPod(kind: BulkJob.Kind, delay: Int, yields: Bool) throws {
        let blob = try addBlob(1)
        let now = Monitor<Duration>(.zero)
        let work = OptionalWork(processors: 2, now: { now.withLock { $0 } }, usage: { nil })
        work.noteAwaitedWork()
        var bulk = BulkJobs(hydrationRate: nil, optionalWork: work, metrics: metrics)
        bulk.start(
            .init(id: 1, kind: kind, portions: [.init(blobTable[blob].key)], delay: .seconds(delay)), &blobTable,
            now: .zero)
        // The pacer rests during the first call that reaches it.
        let isHeld = (1...2).allSatisfy { second in
            bulk.batch(of: 0, blobTable, scheduler, Recordings(), now: .seconds(second)) == nil
        }
        #expect(isHeld == yields)
        guard yields else { return }
        now.withLock { $0 = .seconds(3) }
        let begins = (3...4).contains {
            bulk.batch(of: 0, blobTable, scheduler, Recordings(), now: .seconds($0)) != nil
        }
        #expect(begins)
    }

    @Test mutating func aLearnedTraceLimitsReadAheadUntilItProvesWrong() throws {
        let blob = try addBlob(1)
        var bulk = BulkJobs(hydrationRate: nil, metrics: metrics)
        bulk.start(
            .init(id: 1, kind: .replay, portions: [.init(blobTable[blob].key, 0..<2)], delay: .zero, isLearned: true),
            &blobTable,
            now: .zero)
        for _ in 0..<15 { for chunk in [0, 3] { blobTable[blob].noteAccess(chunk, isMiss: true, now: .zero) } }
        #expect(blobTable[blob].isLikely(1, after: 0) && !blobTable[blob].isLikely(2, after: 0))
        #expect(blobTable[blob].isLikely(3, after: 2))
        blobTable[blob].noteAccess(3, isMiss: true, now: .zero)
        #expect(blobTable[blob].isLikely(2, after: 0))
    }

    // MARK: - Recordings and Repairs

    @Test mutating func aRecordingHasTheFirstAccessesOfItsBlobs() throws {
        let (other, blob) = (try addBlob(1), try addBlob(2))
        var recordings = Recordings()
        recordings.start(1, of: [blob])
        for key in keys(blob, 3, 0, 1, 3) + keys(other, 2) { recordings.noteAccess(key) }
        let recorded = recordings.recorded(1, blobTable)
        #expect(recorded.runs == [.init(blob: 0, chunks: 3..<4), .init(blob: 0, chunks: 0..<2)])
        #expect(recorded.bytes == 3 * Self.chunkSize)
    }

    @Test func aRepairEndsWithItsLastChunk() {
        let answers = Mutex<[Set<Int>]>([])
        var repairs = Repairs()
        repairs.add([1, 2], of: BlobID(0)) { repaired in answers.withLock { $0.append(repaired) } }
        repairs.noteFinished(ChunkKey(BlobID(1), 2), true)
        repairs.noteFinished(ChunkKey(BlobID(0), 1), true)
        #expect(answers.withLock { $0.isEmpty })
        repairs.noteFinished(ChunkKey(BlobID(0), 2), false)
        repairs.abandon()
        #expect(answers.withLock { $0 } == [[1]])
    }
}
