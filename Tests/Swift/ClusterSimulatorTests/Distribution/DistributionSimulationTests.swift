import ClusterSimulator
import FetchScheduling
import TestSupport
import Testing

/// The real scheduler, peer selection, index and upload admission on small simulated clusters; `make simulate` does the
/// same with a thousand nodes.
@Suite struct DistributionSimulationTests {
    private let seed: UInt64 = SeededGenerator.seedOfThisRun() % (1 << 32)

    private func options(_ nodes: Int, mebibytes: Int = 32) -> DistributionOptions {
        print("seed \(seed)")
        var options = DistributionOptions(nodes: nodes, seed: seed)
        options.imageBytes = mebibytes << 20
        // The nodes mount at nearly the same time. For a small image, the share that the first nodes fetch alone would
        // weigh too much.
        options.spread = 0.1
        return options
    }

    @Test func allReadAllOfItAndTheRegistrySendsItOnce() throws {
        let report = DistributionSimulation.run(options(40, mebibytes: 64))
        #expect(report.violations.isEmpty, "\(report.text)")
        // A small image: the few chunks that a node takes before it knows of the others weigh more.
        #expect(try #require(report["registry copies"]) < 1.5, "\(report.text)")
        #expect(try #require(report["from peers"]) > 0.9, "\(report.text)")
    }

    @Test func liarsCostTimeAndNothingElse() throws {
        var options = options(60)
        options.liars = 0.3
        var report = DistributionSimulation.run(options)
        // With one seed in forty, all three trackers lie and no peer is ever asked. The next test covers that.
        for _ in 0..<5 where report["lying trackers"] == 3 {
            options.seed += 1
            report = DistributionSimulation.run(options)
        }
        #expect(report.isGood, "\(report.text)")
        #expect(try #require(report["wrong chunks refused"]) > 0, "no liar was believed: \(report.text)")
    }

    @Test func nodesFallBackToTheRegistryIfAllTrackersLie() throws {
        var options = options(60)
        (options.liars, options.seed) = (0.3, 2_887_563_022)
        let report = DistributionSimulation.run(options)
        try #require(report["lying trackers"] == 3, "\(report.text)")
        #expect(report.isGood, "\(report.text)")
        #expect(report["registry copies"] == 42, "one for each honest node: \(report.text)")
    }

    @Test(arguments: [1, 2, 3] as [UInt64])
    func aThirdThatLiesFailsNoReadAndSendsNobodyToTheRegistry(_ seed: UInt64) throws {
        var options = DistributionOptions(nodes: 100, seed: seed)
        options.imageBytes = 16 << 20
        options.spread = 0.1
        options.liars = 0.3
        let report = DistributionSimulation.run(options)
        #expect(report.isGood, "\(report.text)")
        #expect(report["wrong bytes accepted"] == 0)
        #expect(report["readers' errors (EIO)"] == 0)
        #expect(try #require(report["registry copies"]) < 3, "\(report.text)")
        for lie in ["wrongBytes", "stalling", "claiming"] {
            #expect(try #require(report["waited for liars: \(lie)"]) > 0, "none of them was asked: \(report.text)")
        }
    }

    @Test(arguments: [false, true]) func aNetworkFaultFailsNoReadAndCostsFewCopies(isFirewall: Bool) throws {
        var options = options(20, mebibytes: 256)
        if isFirewall { options.connectionsForgotten = .seconds(3) } else { options.wrongMTUs = 2 }
        let report = DistributionSimulation.run(options)
        #expect(report.violations.isEmpty, "\(report.text)")
        #expect(try #require(report["registry copies"]) < 2, "\(report.text)")
    }

    @Test func crashesCostNobodyElseAnything() throws {
        var options = options(40)
        options.crashes = 20
        // Slow enough that some of them fall into the run.
        options.registryRate = 4e6
        let report = DistributionSimulation.run(options)
        #expect(report.violations.isEmpty, "\(report.text)")
        #expect(try #require(report["nodes killed"]) > 0)
    }

    @Test func aChunkCrossesToAZoneAboutOnce() throws {
        var options = options(45)
        options.zones = 3
        let report = DistributionSimulation.run(options)
        #expect(report.violations.isEmpty, "\(report.text)")
        #expect(try #require(report["across zones"]) < 0.25, "\(report.text)")
    }

    @Test func theSameSeedGivesTheSameReport() {
        var options = options(30, mebibytes: 16)
        options.liars = 0.2
        #expect(DistributionSimulation.run(options) == DistributionSimulation.run(options))
        var other = options
        other.seed += 1
        #expect(DistributionSimulation.run(options) != DistributionSimulation.run(other))
    }

    // MARK: - Latency and limits per connection

    /// 512 MiB from a bucket that answers after 50 ms and gives each connection 90 MB/s, over links of 100 Gbit/s.
    private func distant(_ nodes: Int) -> DistributionOptions {
        var options = options(nodes, mebibytes: 512)
        (options.registryLatency, options.connectionRate) = (.milliseconds(50), 90e6)
        (options.registryRate, options.nodeRate, options.prefetches) = (12.5e9, 12.5e9, true)
        options.seed = 1
        return options
    }

    @Test func aDistantRegistryIsReadAboutAsFastAsBy32Connections() throws {
        var options = distant(1)
        let report = DistributionSimulation.run(options)
        #expect(report.violations.isEmpty, "\(report.text)")
        #expect(try #require(report["32 connections ÷ alone"]) >= 0.8, "\(report.text)")
        #expect(try #require(report["most requests at the registry"]) <= 64, "\(report.text)")
        options.fetching.adapts = false
        #expect(try #require(DistributionSimulation.run(options)["32 connections ÷ alone"]) < 0.15)
    }

    /// The slow registry's queue looks like latency, which must not widen the nodes' windows.
    @Test(arguments: [false, true], [false, true])
    func eightNodesCostTheRegistryAboutOneCopy(isSlow: Bool, prefetches: Bool) throws {
        var options = isSlow ? options(8, mebibytes: 512) : distant(8)
        (options.nodeRate, options.prefetches, options.seed) = (125e6, prefetches, 1)
        let report = DistributionSimulation.run(options)
        #expect(report.violations.isEmpty, "\(report.text)")
        #expect(try #require(report["registry copies"]) <= 1.1, "\(report.text)")
    }

    @Test func aSlowNearLinkIsFilledByThreeRequests() throws {
        var options = options(1, mebibytes: 128)
        (options.registryLatency, options.prefetches, options.seed) = (.milliseconds(1), true, 1)
        let report = DistributionSimulation.run(options)
        #expect(report["most requests at the registry"] == 3, "\(report.text)")
        #expect(try #require(report["time of one node alone"]) < 1.02 * Double(128 << 20) / options.registryRate)
    }

    @Test func aRegistryThatLimitsRequestsRefusesFew() throws {
        var options = distant(1)
        (options.registryRequests, options.imageBytes) = (10, 2 << 30)
        let report = DistributionSimulation.run(options)
        #expect(report.violations.isEmpty, "\(report.text)")
        let refused = try #require(report["refused by the registry (429)"])
        #expect(refused > 0 && refused < 30, "\(report.text)")
    }

    // MARK: - The first start on new nodes

    /// A program that reads 50 small files of an image of 320 MiB, from a registry at 1 Gbit/s.
    private func start(on nodes: Int, latency: Int, seed: UInt64 = 1) -> DistributionOptions {
        var options = options(nodes, mebibytes: 320)
        (options.files, options.seed) = (50, seed)
        (options.registryLatency, options.registryRate) = (.milliseconds(latency), 125e6)
        return options
    }

    @Test(arguments: ["load", "late mounts", "slow mounts", "all"], 1...4 as ClosedRange<UInt64>)
    func eightNewNodesDownloadWhatTheyReadOnce(trouble: String, seed: UInt64) throws {
        var options = start(on: 8, latency: 3, seed: seed)
        if ["load", "all"].contains(trouble) {
            (options.registryQueue, options.cpuWait) = (.milliseconds(40), .milliseconds(20))
        }
        if ["late mounts", "all"].contains(trouble) { options.spread = 1 }
        if ["slow mounts", "all"].contains(trouble) { options.loading = .milliseconds(500) }
        let report = DistributionSimulation.run(options)
        #expect(report.violations.isEmpty, "\(report.text)")
        #expect(try #require(report["registry copies"]) <= 1.1, "\(report.text)")
    }

    @Test(arguments: [(1, 0, 0.7), (8, 0, 0.85), (1, 30, 0.7)])
    func guessingShortensAStartFromADistantRegistry(nodes: Int, queue: Int, share: Double) throws {
        var options = start(on: nodes, latency: 50)
        options.registryQueue = .milliseconds(queue)
        let guessing = try #require(DistributionSimulation.run(options)["time, slowest node"])
        options.fetching.adapts = false
        #expect(guessing < share * (try #require(DistributionSimulation.run(options)["time, slowest node"])))
    }

    // MARK: - Metadata and whole layers

    @Test func wholeLayersLeaveTheRegistryOnce() throws {
        // The first few objects are fetched before the nodes know each other, so the target needs a full-size image.
        var options = options(40, mebibytes: 1024)
        (options.objects, options.chunkBytes) = (.piece, 4 << 20)
        let report = DistributionSimulation.run(options)
        #expect(report.violations.isEmpty, "\(report.text)")
        #expect(try #require(report["registry copies"]) <= 1.1, "\(report.text)")
    }

    @Test(arguments: [PeerSearch.Kind.part, .document])
    func mostNodesGetMetadataFromPeers(_ kind: PeerSearch.Kind) throws {
        var options = options(100, mebibytes: 1)
        (options.objects, options.chunkBytes) = (kind, 1 << 20)
        let report = DistributionSimulation.run(options)
        #expect(report.violations.isEmpty, "\(report.text)")
        // Metadata is requested as soon as one tracker has answered, so the first nodes do not know each other yet.
        #expect(try #require(report["from peers"]) > 0.8, "\(report.text)")
    }

    @Test(arguments: PeerSearch.Kind.allCases)
    func everyHonestNodeGetsItsObjectsDespiteLiars(_ kind: PeerSearch.Kind) {
        var options = options(30, mebibytes: 3)
        (options.objects, options.chunkBytes, options.liars) = (kind, 1 << 20, 0.3)
        let report = DistributionSimulation.run(options)
        #expect(report.violations.isEmpty, "\(report.text)")
        #expect(report == DistributionSimulation.run(options))
    }

    // MARK: - The checkers

    @Test(arguments: [
        (DistributionOptions.Fault.unverified, "accepted unverified"), (.forgottenMiss, "never answered"),
        (.secondAnswer, "answered twice"), (.failedRead, "reads failed"),
    ])
    func aFaultOfTheNodesIsFound(_ fault: DistributionOptions.Fault, _ complaint: String) {
        var options = options(20, mebibytes: 8)
        // The seed is fixed: in one cluster of 50, all trackers of the image are liars. Then no node hears of a peer,
        // and the fault does not show.
        options.seed = 1
        options.liars = 0.3
        options.fault = fault
        let report = DistributionSimulation.run(options)
        #expect(!report.isGood)
        #expect(report.violations.contains { $0.contains(complaint) }, "\(report.text)")
    }
}
