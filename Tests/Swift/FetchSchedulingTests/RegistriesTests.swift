import ChunkCore
import FetchScheduling
import Testing

/// Several registries, and several repositories that name one blob.
@Suite struct RegistriesTests {
    /// One blob per registry, with content of its own but for the first chunk, which both have.
    private let slow = BlobID(1)
    private let healthy = BlobID(2)
    private let here = Origin(registry: 0, repository: 1)
    private let there = Origin(registry: 1, repository: 2)
    private let unknown = Origin(registry: 2, repository: 3)

    private func scheduler(_ limits: FetchLimits = FetchLimits()) -> FetchScheduler {
        var scheduler = FetchScheduler(limits: limits, seed: 1)
        for (blob, origin) in [(slow, here), (healthy, there)] {
            let index = Blobs.index(chunks: 256) { $0 == 0 ? 0 : Int(blob.number) * 1000 + $0 }
            scheduler.register(blob, BlobLayout(raw: index), from: [BlobOrigin(origin)])
        }
        return scheduler
    }

    /// The first blob, named by these.
    private func scheduler(_ origins: [BlobOrigin]) -> FetchScheduler {
        var scheduler = scheduler()
        scheduler.register(slow, Blobs.layout(chunks: 256), from: origins)
        return scheduler
    }

    private func plans(_ directives: [FetchScheduler.Directive]) -> [RangePlan] {
        directives.compactMap { if case .fetch(let plan) = $0 { plan } else { nil } }
    }

    /// Hands over an event and locates what is asked for at the registry; all that was decided.
    private func send(
        _ event: FetchScheduler.Event, to scheduler: inout FetchScheduler, at now: Duration = .zero
    ) -> [FetchScheduler.Directive] {
        var out = scheduler.handle(event, now: now)
        while true {
            let located = out.compactMap { directive -> LocatedChunk? in
                if case .locate(let key) = directive { LocatedChunk(key, [.registry]) } else { nil }
            }
            out.removeAll { if case .locate = $0 { true } else { false } }
            if located.isEmpty { return out }
            out += scheduler.handle(.located(located), now: now)
        }
    }

    private func miss(
        _ blob: BlobID, _ chunk: Int, _ scheduler: inout FetchScheduler, at now: Duration = .zero
    ) -> [RangePlan] {
        plans(send(.miss(ChunkKey(blob, chunk)), to: &scheduler, at: now))
    }

    @Test(arguments: [FetchFailure.local, .transient(retryAfter: nil)])
    func aLocalFailureDoesNotSendReadersToAnotherRepository(failure: FetchFailure) throws {
        var scheduler = scheduler([BlobOrigin(here), BlobOrigin(there)])
        let plan = try #require(miss(slow, 1, &scheduler).first)
        let retries = plans(send(.rangeEnded(id: plan.id, delivered: 0, failure: failure), to: &scheduler))
        #expect(retries.map(\.source) == [.registry(there)])
        #expect(miss(slow, 100, &scheduler).map(\.source) == [.registry(failure == .local ? here : there)])
    }

    @Test func aChunkWaitsForARangeThatBringsItAlongUnlessThatHasFailed() throws {
        var scheduler = scheduler()
        let index = Blobs.index(chunks: 4) { $0 }
        let layout = try #require(BlobLayout(index, archive: [.init(chunks: 0..<4, stored: 0..<1000)]))
        scheduler.register(slow, layout, from: [BlobOrigin(there)])
        #expect(miss(slow, 0, &scheduler).map(\.chunks) == [0..<4])
        #expect(miss(slow, 3, &scheduler).isEmpty, "the archive was entered twice")
        _ = send(.filled(ChunkKey(slow, 2), .mismatch, errno: 0), to: &scheduler)
        #expect(miss(slow, 2, &scheduler).count == 1, "the reader waits for bytes that have passed")
    }

    /// A blob that is read as a whole, from one of two repositories.
    private func streaming() throws -> (FetchScheduler, RangePlan) {
        var scheduler = scheduler()
        let index = Blobs.index(chunks: 4) { $0 }
        let layout = try #require(BlobLayout(index, archive: [.init(chunks: 0..<4, stored: 0..<1000)]))
        scheduler.register(slow, layout, from: [BlobOrigin(there), BlobOrigin(here)])
        let plans = miss(slow, 3, &scheduler)
        return (scheduler, try #require(plans.first))
    }

    @Test func anArchiveIsNotReadAgainForAChunkThatIsBeingWritten() throws {
        var (scheduler, plan) = try streaming()
        _ = send(.rangeEnded(id: plan.id, delivered: 4, failure: nil), to: &scheduler)
        #expect(miss(slow, 2, &scheduler).isEmpty)
        _ = send(.filled(ChunkKey(slow, 2), .resident, errno: 0, from: plan.source), to: &scheduler)
        #expect(!scheduler.isPending(ChunkKey(slow, 2)))
        #expect(miss(slow, 2, &scheduler).count == 1, "a chunk that is lost later is fetched")
    }

    @Test func aChunkThatFoundNoRoomDoesNotWaitForTheArchiveThatHasPassedIt() throws {
        var (scheduler, plan) = try streaming()
        _ = send(.filled(ChunkKey(slow, 3), .writeFailed, errno: 28, from: plan.source), to: &scheduler)
        #expect(plans(send(.evictionEnded(true), to: &scheduler)).count == 1)
    }

    @Test func aFullDiskEndsAnArchiveAndReadersDoNotStartItAgainAtOnce() throws {
        var (scheduler, plan) = try streaming()
        let full = send(.filled(ChunkKey(slow, 1), .writeFailed, errno: 28, from: plan.source), to: &scheduler)
        #expect(full == [.cancel(range: plan.id), .evict])
        #expect(send(.evictionEnded(false), to: &scheduler).contains(.fail(ChunkKey(slow, 3), .noSpace, .noSpace)))
        #expect(miss(slow, 2, &scheduler).isEmpty && scheduler.pendingDemand == 0)
        #expect(miss(slow, 2, &scheduler, at: .seconds(4)).count == 1)
    }

    @Test func wholeLayersTakeTurnsUnderALimitAndReadersGoFirst() throws {
        var (scheduler, plan) = try streaming()
        scheduler.setRates(DownloadLimits(registry: 1 << 20))
        let pieces = (0..<16).map { _ in scheduler.pay(4 << 20, isRegistry: true, range: nil, now: .zero) }
        #expect(pieces.count { $0.left < 4 << 20 } == 2, "one part comes now, and one has the next turn")
        #expect(scheduler.pay(1000, isRegistry: true, range: plan.id, now: .zero) == (0, .zero))
        #expect(miss(healthy, 1, &scheduler).count == 1)
    }

    @Test func oneNodeFetchesAnArchiveWithoutPlacesForAll() throws {
        let index = Blobs.index(chunks: 256) { $0 }
        #expect(BlobLayout(raw: index).segment(of: 255) > 0)
        #expect(BlobLayout(index, archive: [.init(chunks: 0..<256, stored: 0..<1000)])?.segment(of: 255) == 0)
    }

    @Test func aSecondRepositoryIsAskedOnlyWhenTheArchiveStopsComing() throws {
        var (scheduler, plan) = try streaming()
        _ = send(.filled(ChunkKey(slow, 0), .resident, errno: 0, from: plan.source), to: &scheduler, at: .seconds(2))
        #expect(plans(send(.tick, to: &scheduler, at: .seconds(4))).isEmpty)
        #expect(plans(send(.tick, to: &scheduler, at: .seconds(6))).map(\.source) == [.registry(here)])
    }

    @Test func aReaderFarBehindTheFrontOfAnArchiveEntersItAnew() throws {
        var scheduler = scheduler(.longRanges)
        let groups = (0..<64).map {
            BlobLayout.Group(chunks: $0..<$0 + 1, stored: UInt64($0 << 20)..<UInt64(($0 + 1) << 20))
        }
        let layout = try #require(BlobLayout(Blobs.index(chunks: 64) { $0 }, archive: groups))
        scheduler.register(slow, layout, from: [BlobOrigin(there)])
        let keys = (0..<30).map { ChunkKey(slow, $0) }
        let long = plans(send(.want(keys, .background, repair: false), to: &scheduler))
        #expect(long.map(\.chunks) == [0..<30])
        #expect(miss(slow, 2, &scheduler).isEmpty, "what is near comes with the range")
        #expect(miss(slow, 25, &scheduler).map(\.chunks) == [25..<26])
    }

    @Test func anArchiveThatIsWrongBeforeTheWantedChunkIsAskedForAgainPastCaches() throws {
        var scheduler = scheduler()
        let index = Blobs.index(chunks: 4) { $0 }
        let layout = try #require(BlobLayout(index, archive: [.init(chunks: 0..<4, stored: 0..<1000)]))
        scheduler.register(slow, layout, from: [BlobOrigin(there)])
        #expect(miss(slow, 3, &scheduler).map(\.chunks) == [0..<4])
        let again = plans(send(.undecodable(ChunkKey(slow, 0), from: .registry(there)), to: &scheduler))
        #expect(again.map(\.bypassCaches) == [true], "the reader waits until its deadline")
    }

    @Test func oneWrongAnswerForAnArchiveCountsOnceHoweverManyChunksItSpoils() throws {
        var scheduler = scheduler()
        let layout = try #require(
            BlobLayout(Blobs.index(chunks: 4) { $0 }, archive: [.init(chunks: 0..<4, stored: 0..<1000)]))
        scheduler.register(slow, layout, from: [BlobOrigin(there)])
        let source = FetchSource.registry(there)
        func isBlamed(_ out: [FetchScheduler.Directive]) -> Bool {
            out.contains { if case .quarantined = $0 { true } else { false } }
        }
        #expect(miss(slow, 1, &scheduler).count == 1 && miss(slow, 3, &scheduler).isEmpty)
        var out: [FetchScheduler.Directive] = []
        for chunk in 0..<4 {
            out += send(.filled(ChunkKey(slow, chunk), .mismatch, errno: 0, from: source), to: &scheduler)
        }
        out += send(.undecodable(ChunkKey(slow, 3), from: source), to: &scheduler)
        #expect(!isBlamed(out))
        #expect(plans(out).map(\.bypassCaches) == [true], "both readers wait for one more request")
        #expect(isBlamed(send(.undecodable(ChunkKey(slow, 1), from: source, isPastCaches: true), to: &scheduler)))
    }

    @Test func aChunkThatWasWrongOnceIsNotTakenAlongThroughCaches() throws {
        var limits = FetchLimits()
        limits.demandRanges = 1
        var scheduler = scheduler(limits)
        let layout = try #require(
            BlobLayout(Blobs.index(chunks: 4) { $0 }, archive: [.init(chunks: 0..<4, stored: 0..<1000)]))
        scheduler.register(slow, layout, from: [BlobOrigin(there)])
        let source = FetchSource.registry(there)
        let first = try #require(miss(slow, 1, &scheduler).first)
        _ = send(.undecodable(ChunkKey(slow, 1), from: source), to: &scheduler)
        let failure = FetchFailure.transient(retryAfter: nil)
        let second = try #require(
            plans(send(.rangeEnded(id: first.id, delivered: 0, failure: failure), to: &scheduler)).first)
        // Another blob takes the only place, and both chunks wait for it.
        _ = miss(healthy, 5, &scheduler)
        let other = try #require(
            plans(send(.rangeEnded(id: second.id, delivered: 0, failure: failure), to: &scheduler)).first)
        _ = miss(slow, 3, &scheduler)
        let now = Duration.seconds(1)
        _ = send(.tick, to: &scheduler, at: now)
        let third = try #require(
            plans(send(.rangeEnded(id: other.id, delivered: 1, failure: nil), to: &scheduler, at: now)).first)
        try #require(third.blob == slow && !third.bypassCaches)
        var out = send(.filled(ChunkKey(slow, 1), .mismatch, errno: 0, from: source), to: &scheduler, at: now)
        out += send(.rangeEnded(id: third.id, delivered: 4, failure: nil), to: &scheduler, at: now)
        #expect(plans(out).map(\.bypassCaches) == [true], "the chunk is never asked for again")
    }

    // MARK: - Two registries

    @Test func aRegistryThatHangsTakesNoPlaceOfAnother() {
        var scheduler = scheduler()
        for chunk in 0..<20 { _ = miss(slow, 2 * chunk + 1, &scheduler) }
        _ = send(.want((100..<200).map { ChunkKey(slow, $0) }, .readAhead, repair: false), to: &scheduler)
        // As many as without it, for readers and ahead of them, and for access traces too once its readers are known to hang.
        let started = (0..<8).flatMap { miss(healthy, 2 * $0 + 1, &scheduler, at: .milliseconds(1)) }
        #expect(started.map(\.source) == [FetchSource](repeating: .registry(there), count: 8))
        let ahead = send(.want([ChunkKey(healthy, 50)], .readAhead, repair: false), to: &scheduler)
        #expect(plans(ahead).count == 1)
        for plan in started {
            _ = send(.filled(ChunkKey(healthy, plan.chunks.lowerBound), .resident, errno: 0), to: &scheduler)
            _ = send(.rangeEnded(id: plan.id, delivered: 1, failure: nil), to: &scheduler)
        }
        _ = send(.tick, to: &scheduler, at: .seconds(3))
        #expect(scheduler.pendingDemand == 20 && scheduler.urgentDemand == 0)
        let trace = send(
            .want((60..<92).map { ChunkKey(healthy, $0) }, .replay, repair: false), to: &scheduler, at: .seconds(3))
        #expect(plans(trace).count == 2, "one is all that may go beside readers who are served")
    }

    @Test func aRepositoryThatHangsLeavesPlacesForOthersOfItsRegistry() {
        var scheduler = scheduler()
        let neighbour = BlobID(7)
        scheduler.register(
            neighbour, Blobs.layout(chunks: 64), from: [BlobOrigin(Origin(registry: here.registry, repository: 7))])
        let hung = (0..<20).flatMap { miss(slow, 2 * $0 + 1, &scheduler) }
        #expect(hung.count == 8)
        let started = (0..<20).flatMap { miss(neighbour, 2 * $0 + 1, &scheduler, at: .seconds(1)) }
        #expect(started.map(\.blob) == [BlobID](repeating: neighbour, count: 8))
        // A third one finds the registry's places taken, and gets the first that is free.
        let third = BlobID(8)
        scheduler.register(
            third, Blobs.layout(chunks: 64), from: [BlobOrigin(Origin(registry: here.registry, repository: 8))])
        #expect(miss(third, 50, &scheduler, at: .seconds(1)).isEmpty)
        let first = ChunkKey(neighbour, started[0].chunks.lowerBound)
        _ = send(.filled(first, .resident, errno: 0), to: &scheduler, at: .seconds(2))
        let next = send(.rangeEnded(id: started[0].id, delivered: 1, failure: nil), to: &scheduler, at: .seconds(2))
        let after = send(.rangeEnded(id: started[1].id, delivered: 1, failure: nil), to: &scheduler, at: .seconds(2))
        #expect(Set(plans(next + after).map(\.blob)) == [neighbour, third])
    }

    @Test func aRangeWhoseReadersHaveGoneMakesWayForOneWhoWaits() {
        var scheduler = scheduler()
        for chunk in 0..<8 { #expect(miss(slow, 2 * chunk + 1, &scheduler).count == 1) }
        #expect(miss(slow, 101, &scheduler, at: .seconds(20)).isEmpty, "all places are taken")
        // Their time is over: one of the eight is ended for the reader who waits, the others may yet bring something.
        let out = send(.tick, to: &scheduler, at: .seconds(25))
        #expect(out.filter { if case .cancel = $0 { true } else { false } } == [.cancel(range: 1)])
        #expect(plans(out).map(\.chunks) == [101..<102])
        #expect(scheduler.pendingDemand == 1)
    }

    // MARK: - Shared chunks

    @Test func aReaderDoesNotWaitForAnotherRegistryWithASharedChunkAndBothAreServed() {
        var scheduler = scheduler()
        let (first, second) = (ChunkKey(slow, 0), ChunkKey(healthy, 0))
        let hung = miss(slow, 0, &scheduler)
        let own = miss(healthy, 0, &scheduler, at: .milliseconds(1))
        #expect(own.map(\.source) == [.registry(there)])
        let out = send(.filled(second, .resident, errno: 0, from: .registry(there)), to: &scheduler, at: .seconds(1))
        #expect(out.contains(.cancel(range: hung[0].id)))
        #expect(out.last == .copy(to: first, from: second))
        _ = send(.filled(first, .resident, errno: 0), to: &scheduler, at: .seconds(1))
        #expect(scheduler.pendingDemand == 0)
    }

    @Test func aHydrationThatHangsHoldsUpNoReaderOfTheSameBytes() {
        var scheduler = scheduler()
        _ = send(.want([ChunkKey(slow, 0)], .background, repair: false), to: &scheduler)
        #expect(miss(healthy, 0, &scheduler, at: .seconds(1)).map(\.source) == [.registry(there)])
    }

    @Test func aReaderOfTheSameRegistryIsAskedForItselfAfterTwoSecondsOrAFailure() {
        var scheduler = scheduler()
        let others = [BlobID(7), BlobID(8), BlobID(9)]
        for (number, blob) in others.enumerated() {
            let origin = Origin(registry: 0, repository: 7 + number)
            scheduler.register(blob, Blobs.layout(chunks: 1), from: [BlobOrigin(origin)])
        }
        let first = miss(slow, 0, &scheduler)
        for blob in others { #expect(miss(blob, 0, &scheduler).isEmpty) }
        // One per two seconds: a congested registry is not asked for it by every image at once.
        #expect(plans(send(.tick, to: &scheduler, at: .milliseconds(1999))).isEmpty)
        #expect(plans(send(.tick, to: &scheduler, at: .seconds(2))).map(\.blob) == [others[0]])
        let failed = send(
            .rangeEnded(id: first[0].id, delivered: 0, failure: .transient(retryAfter: nil)), to: &scheduler,
            at: .milliseconds(2100))
        #expect(plans(failed).map(\.blob) == [others[1]])
    }

    @Test func whatItsOwnRegistryRefusesAReaderMayHaveFromAnotherImage() {
        var scheduler = scheduler()
        let refused = miss(slow, 0, &scheduler)
        _ = miss(healthy, 0, &scheduler)
        let out = send(.rangeEnded(id: refused[0].id, delivered: 0, failure: .permanent), to: &scheduler)
        #expect(out.isEmpty, "\(out)")
        let end = send(.filled(ChunkKey(healthy, 0), .resident, errno: 0), to: &scheduler)
        #expect(end.last == .copy(to: ChunkKey(slow, 0), from: ChunkKey(healthy, 0)))
    }

    // MARK: - Stores

    @Test func aStoreComesFirstAndWhatItLacksDoesNotCountAgainstIt() {
        let store = Origin(registry: 9, repository: 9)
        var scheduler = scheduler([BlobOrigin(here), BlobOrigin(store, isStore: true)])
        for chunk in [1, 11, 21] {
            let asked = miss(slow, chunk, &scheduler)
            #expect(asked.map(\.source) == [.registry(store)])
            let next = send(.rangeEnded(id: asked[0].id, delivered: 0, failure: .absent), to: &scheduler)
            #expect(plans(next).map(\.source) == [.registry(here)])
            _ = send(.filled(ChunkKey(slow, chunk), .resident, errno: 0), to: &scheduler)
            _ = send(.rangeEnded(id: plans(next)[0].id, delivered: 1, failure: nil), to: &scheduler)
        }
    }

    // MARK: - Several repositories

    @Test func whenARepositoryRefusesTheNextIsAskedAndOnlyTheLastIsTheEnd() {
        var scheduler = scheduler([BlobOrigin(here), BlobOrigin(there), BlobOrigin(unknown)])
        var started = miss(slow, 5, &scheduler)
        var asked: [FetchSource] = []
        var out: [FetchScheduler.Directive] = []
        while let plan = started.first, asked.count < 9 {
            asked.append(plan.source)
            out = send(.rangeEnded(id: plan.id, delivered: 0, failure: .permanent), to: &scheduler)
            started = plans(out)
        }
        #expect(asked == [.registry(here), .registry(there), .registry(unknown)])
        #expect(out.first == .fail(ChunkKey(slow, 5), .inputOutput, .refused))
        // The next reader begins with the one that failed longest ago; one that gives something is first from then on.
        let next = miss(slow, 9, &scheduler, at: .seconds(1))
        _ = send(.filled(ChunkKey(slow, 9), .resident, errno: 0), to: &scheduler, at: .seconds(1))
        _ = send(.rangeEnded(id: next[0].id, delivered: 1, failure: nil), to: &scheduler, at: .seconds(1))
        #expect(miss(slow, 12, &scheduler, at: .seconds(2)).map(\.source) == next.map(\.source))
    }

    @Test func aRepositoryThatSaysNothingIsJoinedByTheNextWithinTheDeadline() {
        let origins = (0..<8).map { Origin(registry: $0, repository: 1 + $0) }
        var scheduler = scheduler(origins.map { BlobOrigin($0) })
        var asked = miss(slow, 5, &scheduler).map(\.source)
        for second in 1..<25 {
            let out = send(.tick, to: &scheduler, at: .seconds(second))
            #expect(!out.contains { if case .fail = $0 { true } else { false } })
            asked += plans(out).map(\.source)
        }
        #expect(asked == origins.map { .registry($0) })
        #expect(scheduler.rangesInFlight == 8)
        let end = send(
            .filled(ChunkKey(slow, 5), .resident, errno: 0, from: asked.last), to: &scheduler, at: .seconds(24))
        #expect(end.last == .finished(ChunkKey(slow, 5), .demand, resident: true, source: asked.last))
    }

    @Test func aRepositoryThatFailedIsAskedAgainWhileAnotherSaysNothing() {
        var scheduler = scheduler([BlobOrigin(here), BlobOrigin(there)])
        var asked = miss(slow, 5, &scheduler)
        var times = [0]
        // `there` says nothing. `here` fails three times, and gives the chunk then.
        for second in 0..<25 {
            for plan in plans(send(.tick, to: &scheduler, at: .seconds(second))) { asked.append(plan) }
            while let plan = asked.popLast() {
                guard plan.source == .registry(here) else { continue }
                if times.last != second { times.append(second) }
                if times.count == 4 {
                    _ = send(
                        .filled(ChunkKey(slow, 5), .resident, errno: 0, from: plan.source), to: &scheduler,
                        at: .seconds(second))
                }
                let end = FetchScheduler.Event.rangeEnded(
                    id: plan.id, delivered: times.count == 4 ? 1 : 0,
                    failure: times.count == 4 ? nil : .transient(retryAfter: nil))
                asked += plans(send(end, to: &scheduler, at: .seconds(second)))
            }
        }
        #expect(times == [0, 3, 6, 9], "once per turn")
        #expect(scheduler.pendingDemand == 0)
    }

    @Test func aTransientFailureGoesRoundBeforeItPauses() {
        var scheduler = scheduler([BlobOrigin(here), BlobOrigin(there)])
        var started = miss(slow, 5, &scheduler)
        var asked: [FetchSource] = []
        for _ in 0..<2 {
            guard let plan = started.first else { break }
            asked.append(plan.source)
            started = plans(
                send(.rangeEnded(id: plan.id, delivered: 0, failure: .transient(retryAfter: nil)), to: &scheduler))
        }
        #expect(asked == [.registry(here), .registry(there)])
        #expect(started.isEmpty && scheduler.pendingDemand == 1)
        #expect(plans(send(.tick, to: &scheduler, at: .milliseconds(130))).count == 1)
    }

    @Test func aNameThatNoRegistryConfirmedIsLastAndDisplacesNone() {
        let strangers = (10..<30).map {
            BlobOrigin(Origin(registry: $0, repository: $0), isMounted: true, isProven: false)
        }
        var scheduler = scheduler(strangers + [BlobOrigin(there, isMounted: false), BlobOrigin(here)])
        var started = miss(slow, 5, &scheduler)
        var asked: [FetchSource] = []
        while let plan = started.first, asked.count < 30 {
            asked.append(plan.source)
            started = plans(send(.rangeEnded(id: plan.id, delivered: 0, failure: .permanent), to: &scheduler))
        }
        #expect(asked.prefix(2) == [.registry(here), .registry(there)], "mounted images' first")
        #expect(asked.count == 8)
    }

    @Test func wrongBytesFromOneRepositoryAreNoReasonToLeaveAnother() {
        var scheduler = scheduler([BlobOrigin(here), BlobOrigin(there)])
        let key = ChunkKey(slow, 5)
        var plan = miss(slow, 5, &scheduler)[0]
        // Once more past caches, then the other one.
        for expected in [here, there] {
            let out = send(.filled(key, .mismatch, errno: 0, from: plan.source), to: &scheduler)
            _ = send(.rangeEnded(id: plan.id, delivered: 1, failure: nil), to: &scheduler)
            #expect(plans(out).map(\.source) == [.registry(expected)])
            plan = plans(out).first ?? plan
        }
        #expect(scheduler.quarantined == [slow])
        let end = send(.filled(key, .resident, errno: 0, from: plan.source), to: &scheduler)
        #expect(end.contains(.released(slow)) && scheduler.quarantined.isEmpty)
    }

    @Test func aRepositoryThatIsNamedLaterHelpsReadersWhoWait() {
        var scheduler = scheduler([BlobOrigin(here)])
        #expect(miss(slow, 5, &scheduler).count == 1)
        scheduler.register(slow, Blobs.layout(chunks: 256), from: [BlobOrigin(there), BlobOrigin(here)])
        #expect(plans(send(.newSources(slow), to: &scheduler, at: .seconds(1))).isEmpty)
        #expect(plans(send(.tick, to: &scheduler, at: .seconds(4))).map(\.source) == [.registry(there)])
    }
}
