import ChunkCore
import FetchScheduling
import Testing

@Suite("Repositories share the download queue")
struct DownloadFairnessTests {
    private static func digest(_ number: Int) throws -> Digest {
        try #require(Digest(hex: String(repeating: "\(1000 + number)", count: 16)))
    }

    private static func download(
        _ number: Int, of name: String, at registry: String = "r", _ priority: DownloadPriority = .demand,
        isFile: Bool = false
    ) throws -> DownloadQueue.Download {
        DownloadQueue.Download(
            layer: try digest(number), blob: try digest(number), registry: registry, repository: "\(registry)/\(name)",
            isFile: isFile, priority: priority)
    }

    @Test func fourStalledPullsLeaveSlotsInTheirRegistry() throws {
        var queue = DownloadQueue()
        for number in 0..<12 { queue.add(try Self.download(number, of: "stalled\(number / 3)")) }
        for number in 12..<14 { queue.add(try Self.download(number, of: "small")) }
        #expect(queue.waiting.isEmpty)
    }

    @Test(arguments: DownloadPriority.allCases, [false, true])
    func aStalledRepositoryHasEightSlotsAndLeavesTheNext(priority: DownloadPriority, isFile: Bool) throws {
        var queue = DownloadQueue()
        for number in 0..<20 { queue.add(try Self.download(number, of: "stalled", priority, isFile: isFile)) }
        #expect(queue.running.count == 8)
        queue.add(try Self.download(20, of: "small", priority, isFile: isFile))
        #expect(queue.running.last?.repository == "r/small")
    }

    @Test func aPullBehindOtherPullsOfItsRepositoryIsCrowdedOut() throws {
        var queue = DownloadQueue()
        for number in 0..<10 { queue.add(try Self.download(number, of: "shared")) }
        let layers = try (0..<10).map(Self.digest)
        #expect(queue.isCrowdedOut(layers[9], among: [layers[9]]))
        #expect(!queue.isCrowdedOut(layers[8], among: [layers[7], layers[8]]), "it waits for its own download")
        #expect(!queue.isCrowdedOut(layers[0], among: [layers[0]]))
    }

    @Test(arguments: DownloadPriority.allCases) func aStalledRegistryLeavesTheLastSlot(priority: DownloadPriority)
        throws
    {
        var queue = DownloadQueue()
        for number in 0..<20 { queue.add(try Self.download(number, of: "stalled\(number)", priority)) }
        queue.add(try Self.download(20, of: "small", at: "healthy", priority))
        #expect(queue.running.last?.registry == "healthy")
    }

    @Test func aFreedSlotGoesToTheRepositoryThatHasNone() throws {
        var queue = DownloadQueue()
        for number in 0..<32 { queue.add(try Self.download(number, of: "stalled\(number / 8)")) }
        queue.add(try Self.download(32, of: "small"))
        #expect(queue.running.count == 15)
        queue.remove(try Self.digest(0))
        #expect(queue.running.last?.repository == "r/small")
    }

    @Test func aStalledRepositoryLeavesHalfOfTheMirrorsSlots() throws {
        var queue = DownloadQueue()
        let stalled: [Digest] = try (0..<70).map(Self.digest).filter { queue.beginMirroring($0, of: "r/stalled") }
        let isAdmitted: Bool = queue.beginMirroring(try Self.digest(70), of: "r/small")
        #expect(stalled.count == 32 && isAdmitted)
    }
}
