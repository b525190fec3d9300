import ChunkCore
import ClusterSimulator
import RetentionPlan
import Testing

private let gib: UInt64 = 1 << 30

extension RetentionCluster {
    /// Budgets are in GiB. The holders are past their start.
    init(_ budgets: [UInt64], zones: Int = 1, seed: UInt64 = 1) {
        self.init(seed: seed)
        for (index, budget) in budgets.enumerated() { addHolder(budget: budget * gib, zone: "z\(index % zones)") }
        run(seconds: 20)
        skip(seconds: 300)
    }

    /// Uses layers of 1 GiB, one per minute.
    @discardableResult
    mutating func fill(_ count: Int, repository: UInt64? = nil) -> [RetainedLayer] {
        (0..<count).map { _ in
            defer { run(seconds: 60) }
            return useLayer(bytes: gib, repository: repository ?? UInt64(now.components.seconds))
        }
    }

    func status(_ layers: some Sequence<RetainedLayer>) -> RetentionStatus {
        census.status(ofAll: layers.map(\.id))
    }
}

@Suite struct RetentionPlacementTests {
    @Test func aLayerLargerThanAnyBudgetIsSpreadOverAllHoldersAndTwoZones() {
        var cluster = RetentionCluster([2, 2, 2, 2, 2, 2], zones: 3)
        let layer = cluster.useLayer(bytes: 3 * gib)
        cluster.run(seconds: 60)
        #expect(cluster.nodes.allSatisfy { $0.usedBytes > 0 } && cluster.movedBytes == 6 * gib)
        for segment in 0..<layer.segmentCount {
            let names = cluster.census.holders(of: layer.id, segment: segment)
            #expect(Set(cluster.nodes.filter { names.contains($0.holder.name) }.map(\.holder.zone)).count == 2)
        }
    }

    @Test func sharesFollowTheBudgets() {
        var cluster = RetentionCluster([30, 30, 30, 30, 10, 10, 10, 10])
        cluster.fill(10)
        let small = cluster.nodes[4...].reduce(0) { $0 + $1.usedBytes }
        #expect((22...30).contains(small * 100 / cluster.storedBytes))
    }

    @Test(arguments: [([8], 1), ([3, 3], 1), ([20, 1], 1), ([5, 3, 2], 2), ([9, 1, 9], 2)] as [([UInt64], Int)])
    func unevenBudgetsGiveTheCopiesThatFit(budgets: [UInt64], copies: Int) {
        var cluster = RetentionCluster(budgets, zones: 2)
        let layer = cluster.useLayer(bytes: 4 * gib)
        cluster.run(seconds: 200)
        let status = cluster.status([layer])
        #expect(status.copies == copies && status.isConverged && status.storedBytes == UInt64(copies) * layer.bytes)
    }

    @Test func onlyHoldersThatMayPullALayerKeepIt() {
        var cluster = RetentionCluster([4, 4, 4, 4])
        for index in 0..<4 { cluster.nodes[index].denied = index < 2 ? [1, 2] : [2] }
        let allowed = cluster.fill(1, repository: 1)
        let denied = cluster.fill(1, repository: 2)
        #expect(cluster.nodes.map(\.usedBytes) == [0, 0, gib, gib])
        #expect(cluster.status(allowed).reason == nil && cluster.status(allowed + denied).reason == .accessDenied)
    }

    @Test func newDataAvoidsHoldersThatAreAway() {
        var cluster = RetentionCluster([4, 4, 4, 4])
        cluster.run(seconds: 10)
        for index in 0..<2 { cluster.nodes[index].isRunning = false }
        let layers = cluster.fill(1)
        #expect(cluster.status(layers).copies == 2)
    }
}

@Suite struct RetentionRepairTests {
    @Test func aLostShareIsRestoredAfterTheGracePeriodAtALimitedRate() {
        var cluster = RetentionCluster([9, 9, 9])
        let layers = cluster.fill(6)
        cluster.removeWorkers()
        let share = cluster.nodes[0].usedBytes
        cluster.nodes[0].isRunning = false
        cluster.run(seconds: 290)
        #expect(cluster.movedBytes == 12 * gib && cluster.status(layers).copies == 1)
        cluster.run(seconds: 30)
        #expect((gib...2 * 33 * (32 << 20)).contains(cluster.movedBytes - 12 * gib))
        cluster.run(seconds: 90)
        #expect(cluster.movedBytes == 12 * gib + share && cluster.status(layers).copies == 2)
    }

    @Test(arguments: [1, 2, 5]) func aRestartMovesNothing(atOnce: Int) {
        var cluster = RetentionCluster([3, 3, 3, 3, 3])
        let layers = cluster.fill(6)
        let moved = cluster.movedBytes
        for index in 0..<atOnce { cluster.nodes[index].isRunning = false }
        for index in 0..<atOnce {
            cluster.run(seconds: 60)
            cluster.restart(index)
        }
        cluster.run(seconds: 400)
        #expect(cluster.movedBytes == moved && cluster.status(layers).copies == 2)
    }

    @Test func aReplacementEndsTheGracePeriodAlsoOnRecentHolders() {
        var cluster = RetentionCluster([4, 4, 4])
        let layers = cluster.fill(1)
        cluster.removeWorkers()
        for index in 0..<3 {
            cluster.nodes[index].isRunning = false
            cluster.addHolder(budget: 4 * gib)
            cluster.run(seconds: 60)
            #expect(cluster.status(layers).copies == 2)
        }
    }

    @Test func aNewHolderMovesNothing() {
        var cluster = RetentionCluster([9, 9, 9])
        cluster.fill(3)
        cluster.addHolder(budget: 9 * gib)
        cluster.run(seconds: 400)
        #expect(cluster.movedBytes == 6 * gib)
    }

    @Test func isolatedHoldersKeepTheirShares() {
        var cluster = RetentionCluster([3, 3, 3, 3, 3])
        let layers = cluster.fill(6)
        for index in 0..<5 { cluster.nodes[index].partition = index + 1 }
        cluster.run(seconds: 900)
        #expect(cluster.status(layers).copies == 2)
    }

    @Test(arguments: 1...5 as ClosedRange<UInt64>) func surplusGoesWithoutEverLeavingOneCopy(seed: UInt64) {
        var cluster = RetentionCluster([9, 9, 9, 9], seed: seed)
        let layers = (0..<20).map { _ in cluster.useLayer(bytes: 1 << 20) } + cluster.fill(2)
        cluster.removeWorkers()
        cluster.nodes[0].isRunning = false
        cluster.run(seconds: 400)
        cluster.restart(0)
        cluster.loss = 0.3
        for _ in 0..<20 {
            cluster.run(seconds: 10)
            #expect(cluster.status(layers).copies == 2)
        }
        #expect(cluster.storedBytes == 2 * cluster.status(layers).bytes)
    }

    @Test(arguments: 1...3 as ClosedRange<UInt64>) func holdersTakeTurnsToCopyTheirSharesAgain(seed: UInt64) {
        var cluster = RetentionCluster([4, 4, 4, 4], seed: seed)
        let layers = cluster.fill(2)
        cluster.removeWorkers()
        cluster.loss = 0.2
        for index in 0..<4 { cluster.nodes[index].recopied = Set(layers.map(\.id)) }
        cluster.run(seconds: 600)
        #expect(cluster.nodes.allSatisfy { $0.recopied.isEmpty } && cluster.status(layers).copies == 2)
    }

    @Test func theOnlyHolderHandsOverToItsSuccessor() {
        var cluster = RetentionCluster([4])
        let layers = cluster.fill(2)
        cluster.removeWorkers()
        cluster.nodes[0].isDraining = true
        cluster.run(seconds: 10)
        #expect(cluster.nodes[0].isHandedOver)
        cluster.addHolder(budget: 4 * gib)
        cluster.run(seconds: 20)
        #expect(!cluster.nodes[0].isHandedOver)
        cluster.run(seconds: 90)
        cluster.nodes[0].isRunning = false
        #expect(cluster.nodes[0].isHandedOver && cluster.status(layers).copies == 1)
    }

    @Test(arguments: HolderReplacement.allCases) func replacingEveryHolderLosesNothing(how: HolderReplacement) {
        let report = how.run(workers: 200, holders: 6, budget: 10 * gib, seed: 1)
        #expect(report.isGood, "\(report.text)")
    }
}

@Suite struct RetentionEvictionTests {
    @Test func theLeastRecentlyUsedImagesGoAsAWhole() {
        var cluster = RetentionCluster([3, 3, 3, 3])
        let old = cluster.fill(10)
        cluster.use(old[0])
        let new = cluster.fill(4)
        cluster.run(seconds: 300)
        #expect(cluster.status([old[0]] + old[5...] + new).copies == 1)
        #expect(cluster.status(old[1...2]).storedBytes == 0 && cluster.status(old[1...2]).reason == .budgetFull)
        let moved = cluster.movedBytes
        cluster.run(seconds: 300)
        #expect(cluster.movedBytes == moved && moved < 28 * gib && !cluster.hasExceededBudget)
    }

    @Test func aFloodEvictsItsOwnBuildsUntilOtherRepositoriesAreLongUnused() {
        var cluster = RetentionCluster([3, 3, 3, 3])
        let others = cluster.fill(3)
        cluster.skip(seconds: 86_400)
        let builds = cluster.fill(12, repository: 1)
        #expect(cluster.status(others + builds.suffix(2)).copies == 2)
        cluster.skip(seconds: 14 * 86_400)
        let later = cluster.fill(5, repository: 1)
        #expect(cluster.status(later).copies == 2 && cluster.status(others).storedBytes == 0)
    }

    @Test func aLayerThatCannotFitEvictsNothing() {
        var cluster = RetentionCluster([2, 2, 2])
        let layers = cluster.fill(2)
        let huge = cluster.useLayer(bytes: 7 * gib)
        cluster.run(seconds: 30)
        #expect(cluster.status(layers).copies == 2 && cluster.status([huge]).reason == .tooLarge)
    }

    @Test func secondCopiesEvictNoCurrentImageWhenOnlyOneHolderHasRoom() {
        var cluster = RetentionCluster([5, 5])
        let old = cluster.fill(4)
        cluster.removeWorkers()
        cluster.addHolder(budget: 50 * gib)
        let new = cluster.fill(3)
        #expect(cluster.status(old + new.prefix(1)).copies == 2 && !cluster.hasExceededBudget)
        #expect(cluster.status(new).copies == 1 && cluster.status(new).isConverged)
    }

    @Test(arguments: [0, gib]) func diskPressureMovesAShareToOtherHolders(budget: UInt64) {
        var cluster = RetentionCluster([9, 9, 9])
        let layers = cluster.fill(4)
        cluster.removeWorkers()
        cluster.nodes[0].budget = budget
        cluster.run(seconds: 120)
        #expect(cluster.status(layers).copies == 2 && !cluster.hasExceededBudget)
    }

    @Test(arguments: [1, 24, 35] as [UInt64]) func anyHistoryComesToRestWithoutFragments(seed: UInt64) {
        var random = SplitMix64(seed: seed)
        var cluster = RetentionCluster((0..<5).map { _ in 1 + random.next() % 4 }, zones: 2, seed: seed)
        cluster.nodes[0].denied = [0]
        cluster.loss = 0.1
        var layers: [RetainedLayer] = []
        for _ in 0..<30 {
            let index = Int.random(in: cluster.nodes.indices, using: &random)
            switch random.next() % 12 {
            case 0: cluster.nodes[index].isRunning = index == 1
            case 1: cluster.restart(index)
            case 2: cluster.addHolder(budget: 3 * gib)
            case 3: cluster.nodes[index].budget /= 2
            default:
                layers.append(cluster.useLayer(bytes: (2 * gib) >> (random.next() % 6), repository: random.next() % 3))
            }
            cluster.run(seconds: 30)
        }
        cluster.loss = 0
        cluster.skip(seconds: 3600)
        cluster.run(seconds: 400)
        let moved = cluster.movedBytes
        cluster.run(seconds: 100)
        #expect(cluster.movedBytes == moved && !cluster.hasExceededBudget)
        for status in layers.map({ cluster.status([$0]) }) {
            #expect(status.isConverged && (status.copies > 0 || status.storedBytes == 0), "\(status)")
        }
    }
}
