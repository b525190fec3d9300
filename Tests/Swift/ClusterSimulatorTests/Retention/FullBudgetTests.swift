import ChunkCore
import ClusterSimulator
import RetentionPlan
import Testing

private let mib: UInt64 = 1 << 20

extension RetentionCluster {
    /// A node uses a new image with layers of so many MiB, and the holders get time to copy it.
    @discardableResult
    fileprivate mutating func pull(
        _ sizes: [UInt64], of repository: UInt64, above base: [RetainedLayer] = [], on node: String = "worker",
        keepsRunning: Bool = false
    ) -> Image {
        let layers = base + sizes.map { newLayer(bytes: $0 * mib) }
        let image = newImage(of: repository, layers)
        use(image, on: node, keepsRunning: keepsRunning)
        run(seconds: 40)
        return image
    }

    fileprivate func status(_ images: Image...) -> RetentionStatus { status(images.flatMap(\.layers)) }
    fileprivate func status(of images: [Image]) -> RetentionStatus { status(images.flatMap(\.layers)) }
}

@Suite struct FullBudgetTests {
    @Test(arguments: PoolNights.Budget.allCases, 1...4 as ClosedRange<UInt64>)
    func morningsComeFromTheHolders(budget: PoolNights.Budget, seed: UInt64) {
        let report = PoolNights.run(budget, nightSeconds: seed.isMultiple(of: 2) ? 12 * 3600 : 0, seed: seed)
        #expect(report.isGood, "\(report.text)")
    }

    @Test(arguments: 1...4 as ClosedRange<UInt64>) func halfTheRoomCostsLittleMoreThanTheBestChoice(seed: UInt64) {
        let report = PoolNights.run(.oneCopy, .benchmark, nightSeconds: 0, seed: seed)
        #expect(report.isGood, "\(report.text)")
    }

    @Test(arguments: [2, 3], [false, true]) func fullHoldersTakeNewImagesAfterAnUpgrade(holders: Int, atOnce: Bool) {
        var cluster = RetentionCluster(Array(repeating: 1, count: holders))
        for repository in 0..<UInt64(5 * holders) { cluster.pull([200], of: repository) }
        for index in cluster.nodes.indices {
            cluster.restart(index)
            if !atOnce { cluster.run(seconds: 20) }
        }
        let new = (100...102).map { cluster.pull([200], of: $0) }
        #expect(cluster.status(of: new).copies == 1 && !cluster.hasExceededBudget)
    }

    /// Without the third, the others would take most images for incomplete. They restart twice.
    @Test func fullHoldersEvictNothingWhileOneIsStillAway() {
        var cluster = RetentionCluster([1, 1, 1])
        let held = (1...12).map { cluster.pull([200], of: $0) }
        cluster.run(seconds: 100)
        let moved = cluster.movedBytes
        cluster.nodes[2].isRunning = false
        for index in [0, 1, 0, 1, 2] {
            cluster.restart(index)
            cluster.run(seconds: 40)
        }
        #expect(cluster.status(of: held).copies == 1 && cluster.movedBytes == moved)
    }

    /// Otherwise the first would count as long-lived, and its new images would rank below all whose nodes have gone.
    @Test func aNodeDoesNotOutlastAnAgentThatRestarts() {
        var cluster = RetentionCluster([1])
        for repository in 1...4 as ClosedRange<UInt64> { cluster.pull([220], of: repository, on: "gone") }
        cluster.removeWorkers()
        cluster.run(seconds: 10)
        cluster.pull([1], of: 5, on: "first")
        let small = cluster.pull([1], of: 6, on: "second")
        cluster.removeWorker("second")
        cluster.run(seconds: 10)
        cluster.use(small, on: "second")
        let new = cluster.pull([220], of: 7, on: "first")
        #expect(cluster.status(new).copies == 1)
    }

    @Test(arguments: ["holder-0", "stable"]) func aLastCopyOutranksWhatAStableNodeRuns(node: String) {
        var cluster = RetentionCluster([1])
        cluster.pull([400], of: 1, on: node, keepsRunning: true)
        let pool = cluster.pull([400], of: 2)
        cluster.removeWorker("worker")
        let latest = cluster.pull([400], of: 3, on: node, keepsRunning: true)
        cluster.run(seconds: 60)
        #expect(cluster.status(pool, latest).copies == 1)
    }

    @Test func aSupersededBuildGoesBeforeAnOlderImageAndTagsInUseStay() {
        var cluster = RetentionCluster([1])
        let quiet = cluster.pull([200], of: 1, on: "a")
        let sibling = cluster.pull([200], of: 2, on: "b", keepsRunning: true)
        let old = cluster.pull([200], of: 2, on: "c", keepsRunning: true)
        let new = cluster.pull([200], of: 2, on: "c", keepsRunning: true)
        cluster.use(old, on: "c")
        cluster.run(seconds: 200)
        cluster.removeWorkers()
        let other = cluster.pull([200], of: 3, on: "d")
        #expect(cluster.status(quiet, sibling, new, other).copies == 1 && cluster.status(old).storedBytes == 0)
    }

    @Test(arguments: [2, 3, 6]) func secondCopiesMakeRoomWithoutEverLosingTheLast(holders: Int) {
        var cluster = RetentionCluster(Array(repeating: UInt64(6 / holders), count: holders))
        cluster.loss = 0.05
        let base = [cluster.newLayer(bytes: 512 * mib)]
        var images: [RetentionCluster.Image] = []
        for repository in 0..<16 as Range<UInt64> {
            images.append(cluster.pull([256, 4], of: repository, above: base, on: "worker-\(repository)"))
            for _ in 0..<30 where cluster.status(of: images).copies == 0 { cluster.run(seconds: 10) }
            cluster.removeWorkers()
            #expect(cluster.status(of: images).copies > 0, "after \(images.count) images")
        }
        cluster.run(seconds: 200)
        let moved = cluster.movedBytes
        cluster.run(seconds: 100)
        #expect(cluster.status(of: images).copies == 1 && cluster.movedBytes == moved && !cluster.hasExceededBudget)
    }

    /// A holder fits only three segments, so the budgets together have room that no new segment can use.
    @Test(arguments: 1...8 as ClosedRange<UInt64>) func noLastCopyGoesWhileASecondCopyHoldsItsRoom(seed: UInt64) {
        var cluster = RetentionCluster(seed: seed)
        for _ in 0..<3 { cluster.addHolder(budget: 30 * mib) }
        cluster.run(seconds: 320)
        let images = (1...3).map { (repository: UInt64) in
            defer { cluster.removeWorkers() }
            let image = cluster.pull([19, 2], of: repository, on: "worker-\(repository)")
            cluster.run(seconds: 120)
            return image
        }
        let moved = cluster.movedBytes
        cluster.run(seconds: 200)
        #expect(cluster.status(of: images).copies == 1 && cluster.movedBytes == moved && !cluster.hasExceededBudget)
    }

    /// The first exceeds the budget. The second would fit only if it took all of it.
    @Test(arguments: [7, 5]) func aRefusalChangesNothing(layers: Int) {
        var cluster = RetentionCluster([1])
        let small = [cluster.pull([160], of: 1), cluster.pull([160], of: 2)]
        cluster.removeWorkers()
        let refused = cluster.pull(Array(repeating: 180, count: layers), of: 1, on: "other")
        #expect(cluster.status(of: small).copies == 1 && cluster.movedBytes == 320 * mib)
        #expect(cluster.status(refused).reason == (layers == 7 ? .tooLarge : .budgetFull))
    }

    @Test func nothingIsEvictedForAnImageWhoseNodeHasGone() {
        var cluster = RetentionCluster([1])
        let held = (1...3).map { cluster.pull([300], of: $0) }
        cluster.removeWorkers()
        cluster.liars = ["killed"]
        cluster.pull([300], of: 4, on: "killed")
        cluster.removeWorkers()
        cluster.run(seconds: 60)
        #expect(cluster.status(of: held).copies == 1)
    }

    @Test func aLoneRepositoryFillsTheBudgetAndGivesWayToOthers() {
        var cluster = RetentionCluster([1])
        let tags = (0..<8).map { cluster.pull([110], of: 1, on: "worker-\($0)", keepsRunning: true) }
        #expect(cluster.status(of: tags).copies == 1)
        let others = (2...4).map { cluster.pull([130], of: $0) }
        cluster.removeWorker("worker")
        for _ in 0..<8 { cluster.pull([110], of: 1, on: "flood", keepsRunning: true) }
        #expect(cluster.status(of: others).copies == 1)
    }

    @Test func filesCountLikeBytes() {
        var cluster = RetentionCluster([64])
        let quiet = cluster.pull([1], of: 1)
        cluster.removeWorkers()
        for _ in 0..<2 { cluster.pull(Array(repeating: 1, count: 1792), of: 2, on: "models", keepsRunning: true) }
        #expect(cluster.status(quiet).copies == 1)
    }

    @Test(arguments: [false, true]) func falseOffersCostAtMostHalf(sendsData: Bool) {
        var cluster = RetentionCluster([1])
        let honest = (1...8).map { cluster.pull([100], of: $0, on: "worker-\($0)") }
        cluster.removeWorkers()
        if !sendsData { cluster.liars = ["liar"] }
        // It also claims to have newer builds of the others' repositories.
        for repository in 1...20 as ClosedRange<UInt64> {
            cluster.pull([repository <= 8 ? 1 : 100], of: repository, on: "liar", keepsRunning: true)
        }
        let late = cluster.pull([100], of: 30)
        #expect(honest.count { cluster.status($0).copies == 1 } >= (sendsData ? 3 : 8))
        #expect(cluster.status(late).copies == 1)
    }
}
