import ChunkCore
import Integrity
import LinuxSystem
import Testing

@testable import RegistryClient

@Suite struct SpaceLedgerTests {
    private let first: Digest = SHA256.hash([1])
    private let second: Digest = SHA256.hash([2])

    /// On a disk of 1,000 bytes, half of them free.
    private func shortfall(_ ledger: SpaceLedger, _ claim: SpaceLedger.Claim, chunks: UInt64 = 0) -> UInt64 {
        ledger.shortfall(for: claim, chunks: chunks, free: 500, total: 1000)
    }

    @Test func optionalDataLeavesMinFreeAfterAllThatIsPromised() {
        var ledger = SpaceLedger(minFreePercent: 20)
        #expect(shortfall(ledger, .init(copy: 300)) == 0)
        #expect(shortfall(ledger, .init(copy: 301)) == 1)
        ledger.claims = [1: .init(layers: [first: 100], left: 0.5), 2: .init(copy: 7)]
        ledger.hydration = 20
        #expect(shortfall(ledger, .init(layers: [second: 300])) == 77)
    }

    @Test func joiningADownloadNeedsNoRoom() {
        let ledger = SpaceLedger(minFreePercent: 90, claims: [1: .init(layers: [first: 400])])
        #expect(shortfall(ledger, .init(layers: [first: 400])) == 0)
    }

    @Test func theChunksOfACopyCountOnce() {
        for hydration: UInt64 in [0, 160] {
            let ledger = SpaceLedger(minFreePercent: 20, hydration: hydration)
            #expect(shortfall(ledger, .init(copy: 160), chunks: 160) == 20)
        }
    }

    @Test func aRequiredCopyYieldsOnlyToOtherCopiesAndToReaders() {
        let ledger = SpaceLedger(
            minFreePercent: 90, hydration: 400, claims: [1: .init(layers: [first: 400]), 2: .init(copy: 75)])
        #expect(shortfall(ledger.forRequired, .init(copy: 301)) == 1)
    }

    @Test func anImpossibleSizeIsRefusedAndBlocksNothing() {
        let ledger = SpaceLedger(hydration: .max, claims: [1: .init(layers: [first: .max])])
        #expect(shortfall(ledger, .init(copy: 1)) == 0)
        #expect(shortfall(ledger, .init(layers: [second: .max], copy: .max), chunks: .max) > 0)
    }

    @Test func aLayerOfTwoDownloadsCountsOnceAndShrinksAsItArrives() throws {
        let (budget, space) = (SpaceBudget(directory: "."), try FileSystemSpace(at: "."))
        let downloads: [UInt64] = [budget.begin([first: 100]), budget.begin([first: 100, second: 8])]
        #expect(budget.unwritten(on: space) == 108)
        budget.note(downloads[0], done: 3, of: 4)
        #expect(budget.unwritten(on: space) == 33)
        for download in downloads { budget.end(download) }
        #expect(budget.unwritten(on: space) == 0)
    }

    @Test func aReservationShrinksAndEndsWithItsOwner() throws {
        let (budget, space) = (SpaceBudget(directory: "."), try FileSystemSpace(at: "."))
        var reservation: SpaceBudget.Reservation? = try budget.reserve(100)
        reservation?.release(30)
        #expect(throws: SystemError.self) { try budget.reserve(space.total) }
        #expect(budget.unwritten(on: space) == 70)
        try reservation?.grow(to: 80)
        withExtendedLifetime(reservation) { #expect(budget.unwritten(on: space) == 80) }
        reservation = nil
        #expect(budget.unwritten(on: space) == 0)
    }

    private func declaring(_ size: UInt64) -> SpaceLedger {
        var ledger = SpaceLedger(minFreePercent: 20, claims: [1: .init(credit: SpaceCredit())])
        ledger.claims[1]?.update { $0.layers = [first: size] }
        return ledger
    }

    @Test func aHangingDownloadHoldsNoSpaceUntilItResumes() {
        var ledger: SpaceLedger = declaring(800)
        ledger.advance(to: .seconds(29))
        #expect(shortfall(ledger, .init(copy: 300)) == 800)
        ledger.advance(to: .seconds(31))
        #expect(shortfall(ledger, .init(copy: 300)) == 0)
        #expect(shortfall(ledger, .init(layers: [first: 800])) == 500, "joining it must not bypass the budget")
        ledger.claims[1]?.update { $0.left = 0.75 }
        #expect(ledger.unwritten(total: 1000) == 600)
    }

    @Test func aFalseSizeCountsOnlyAsFarAsBytesArrive() {
        var ledger: SpaceLedger = declaring(1 << 40)
        for period in 1...10 {
            ledger.advance(to: SpaceCredit.period * period + .seconds(1))
            ledger.claims[1]?.update { $0.left -= 0x1p-20 }
        }
        let mebibytes: UInt64 = ledger.unwritten(total: 1 << 41) >> 20
        #expect((239...240).contains(mebibytes))
    }

    @Test func admittedDataKeepsItsSpaceBesideAHangingDownloadOfTheSameLayer() {
        var ledger: SpaceLedger = declaring(100)
        ledger.claims[2] = .init(layers: [first: 100], copy: 7)
        ledger.advance(to: .seconds(3600))
        #expect(ledger.unwritten(total: 1000) == 107)
    }

    @Test func aNewHydrationDoesNotReviveAStalledOne() {
        var ledger = SpaceLedger(minFreePercent: 20, hydrationCredit: SpaceCredit())
        ledger.noteHydration(unwritten: 600)
        #expect(shortfall(ledger, .init(copy: 300)) == 600)
        ledger.advance(to: .seconds(31))
        ledger.noteHydration(unwritten: 800)
        #expect(shortfall(ledger, .init(copy: 300)) == 200)
    }

    @Test func preheatingYieldsToAllButItsOwnEstimates() {
        var ledger = SpaceLedger(minFreePercent: 20, claims: [1: .init(layers: [first: 525], isPreheat: true)])
        #expect(ledger.shortfall(forPreheating: 175, others: 0, free: 500, total: 1000) == 0)
        ledger.claims[2] = .init(layers: [second: 40], copy: 2)
        ledger.hydration = 100
        #expect(ledger.shortfall(forPreheating: 175, others: 100, free: 500, total: 1000) == 142)
    }

    @Test(arguments: [15, 14, 8]) func repeatedFalsePullsDoNotKeepOptionalDataOut(seconds: Int) {
        var ledger = SpaceLedger(minFreePercent: 20)
        var refusals: Int = 0
        for second in 0..<1200 {
            ledger.advance(to: .seconds(second))
            if second >= 600, shortfall(ledger, .init(copy: 300)) > 0 { refusals += 1 }
            if second % 15 == 0 { ledger.claims = declaring(800).claims }
            if second % 15 == seconds { ledger.claims = [:] }
        }
        #expect(refusals <= 600 / 5)
        ledger.advance(to: .seconds(1800))
        ledger.claims = declaring(800).claims
        #expect(shortfall(ledger, .init(copy: 300)) == 800)
    }

    @Test func progressCountsWithoutGraceAndSpendsNone() {
        var ledger: SpaceLedger = declaring(800)
        ledger.grace = .zero
        ledger.claims[1]?.update { $0.left = 0.75 }
        #expect(shortfall(ledger, .init(copy: 300)) == 600)
        ledger.advance(to: .seconds(4))
        #expect(ledger.grace == .seconds(1))
    }

    @Test func aRevocableCopyStopsAtMinFreeButNotForEstimates() throws {
        let budget = SpaceBudget(directory: ".")
        let reservation: SpaceBudget.Reservation = try budget.reserve(100, isRevocable: true)
        _ = budget.begin([first: try FileSystemSpace(at: ".").total - 1])
        try reservation.checkRoom(for: 100)
        budget.setMinFree(percent: 100)
        #expect(throws: SystemError.self) { try reservation.checkRoom(for: 100) }
    }

    @Test func revocableCopiesDoNotKeepARequiredOneOut() {
        let ledger = SpaceLedger(claims: [1: SpaceLedger.Claim(copy: 900, isRevocable: true)])
        #expect(ledger.forRequired.shortfall(for: .init(copy: 100), free: 500, total: 1000) == 0)
    }

    @Test func anAbandonedCopyEarnsNoCredit() {
        var claim = SpaceLedger.Claim(copy: 800, credit: SpaceCredit())
        claim.release(.max)
        claim.update { $0.copy = 800 }
        #expect(claim.credit?.isUnproven(800) == true)
    }
}
