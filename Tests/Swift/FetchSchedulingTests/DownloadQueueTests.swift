import ChunkCore
import FetchScheduling
import Testing

@Suite("The download queue")
struct DownloadQueueTests {
    private static let layers: [Digest] = (10..<74).compactMap { Digest(hex: String(repeating: "\($0)", count: 32)) }

    private static func download(
        _ number: Int, _ priority: DownloadPriority, origin: Int = 0, isFile: Bool = false
    ) -> DownloadQueue.Download {
        DownloadQueue.Download(
            layer: layers[number], blob: layers[number], registry: "r\(origin)", repository: "r\(origin)/app",
            isFile: isFile, priority: priority)
    }

    @Test func aWaiterRaisesADownloadUntilItLeaves() {
        var queue = DownloadQueue()
        for number in 0..<20 { queue.add(Self.download(number, .preheat)) }
        let last = Self.layers[19]
        #expect(queue.writer(of: last) == nil && !queue.delaysPreheating)
        queue.join([last], at: .demand)
        #expect(queue.writer(of: last) != nil && queue.delaysPreheating)
        #expect(queue.priority(of: last, atLeast: .preheat) == .demand)
        queue.leave([last], at: .demand)
        #expect(queue.priority(of: last, atLeast: .preheat) == .preheat)
    }

    @Test(arguments: [true, false]) func theMirrorAndPullsNeverWaitForEachOther(isMirrorFirst: Bool) throws {
        var queue = DownloadQueue()
        func pull() { for number in 0..<20 { queue.add(Self.download(number, .demand, origin: number)) } }
        let surplus = try #require(Digest(hex: String(repeating: "f", count: 64)))
        if !isMirrorFirst { pull() }
        let begun: [Digest] = ([Self.layers[0]] + Self.layers + [surplus]).filter {
            queue.beginMirroring($0, of: "\($0.hex)/app")
        }
        if isMirrorFirst { pull() }
        #expect(begun == Self.layers && queue.running.count == 16 && queue.delaysPreheating)
        for blob in begun { queue.endMirroring(blob, of: "\(blob.hex)/app") }
        #expect(!queue.delaysPreheating)
    }

    @Test func aFreeSlotGoesToTheOldestOfTheMostUrgent() {
        var queue = DownloadQueue()
        for number in 0..<16 { queue.add(Self.download(number, .demand, origin: number)) }
        let priorities: [DownloadPriority] = [.preheat, .prefetch, .demand, .demand]
        for (number, priority) in zip(16..., priorities) { queue.add(Self.download(number, priority, origin: number)) }
        for (ended, next) in [18, 19, 17, 16].enumerated() {
            queue.remove(Self.layers[ended])
            #expect(queue.running.last?.layer == Self.layers[next])
        }
    }

    @Test func onlyANeededDownloadOfTheSameBlobSupersedesAnIndex() {
        var queue = DownloadQueue()
        let layer = Self.layers[0]
        queue.add(Self.download(0, .prefetch))
        #expect(!queue.supersedesIndex(of: layer, blob: layer, registry: "r0"))
        queue.join([layer], at: .prefetch)
        #expect(queue.supersedesIndex(of: layer, blob: layer, registry: "r0"))
        #expect(!queue.supersedesIndex(of: layer, blob: Self.layers[1], registry: "r0"))
        #expect(!queue.supersedesIndex(of: layer, blob: layer, registry: "r1"))
    }

    /// Pulls come at random and share layers. Each stays until its layer's download ends or is cancelled.
    @Test(arguments: [UInt64(1), 3, 8, 20])
    func noPodWaitsForBackgroundWorkAndNoDownloadStartsTwice(seed: UInt64) {
        var state = seed
        func random(_ bound: Int) -> Int {
            state = state &* 6_364_136_223_846_793_005 &+ 1_442_695_040_888_963_407
            return Int(state >> 33) % bound
        }
        var queue = DownloadQueue()
        var pulls: [Digest: [DownloadPriority]] = [:]
        var started: Set<Digest> = []
        var mirrored: Set<Digest> = []
        func end(_ layer: Digest) {
            queue.remove(layer)
            started.remove(layer)
            for priority in pulls.removeValue(forKey: layer) ?? [] { queue.leave([layer], at: priority) }
        }
        func isAwaited(_ download: DownloadQueue.Download) -> Bool { pulls[download.layer]?.contains(.demand) == true }
        for _ in 0..<200 {
            let number = random(Self.layers.count)
            let layer = Self.layers[number]
            if pulls[layer] != nil, random(3) > 0 {
                end(layer)
            } else {
                let priority: DownloadPriority = random(Int(seed) + 1) == 0 ? .demand : .allCases[random(2)]
                queue.join([layer], at: priority)
                if pulls[layer] == nil {
                    queue.add(Self.download(number, priority, origin: random(2), isFile: random(2) == 0))
                }
                pulls[layer, default: []].append(priority)
            }
            let blob = Self.layers[random(Self.layers.count)]
            let before: [Digest] = queue.running.map(\.layer)
            if random(3) == 0 {
                let isBegun: Bool = queue.beginMirroring(blob, of: "\(blob.hex)/app")
                #expect(isBegun != mirrored.contains(blob), "the mirror is refused only a second download of a blob")
                mirrored.insert(blob)
            } else if mirrored.remove(blob) != nil {
                queue.endMirroring(blob, of: "\(blob.hex)/app")
            }
            #expect(queue.running.map(\.layer) == before && (mirrored.isEmpty || queue.delaysPreheating))
            let writers = Set(queue.running.map(\.layer))
            #expect(writers.count == queue.running.count && writers.isSuperset(of: started))
            #expect(queue.running.count + queue.waiting.count == pulls.count)
            started = writers
            let awaited = queue.running.filter(isAwaited)
            for download in queue.waiting where isAwaited(download) {
                // The last slot is kept for a repository that has none.
                let kept: Int = awaited.contains { $0.repository == download.repository } ? 1 : 0
                #expect(awaited.count + kept >= (download.isFile ? 2 : 6))
                #expect(download.isFile || awaited.count(where: { !$0.isFile }) + kept >= 4 || awaited.count >= 8)
            }
        }
        while let download = queue.running.first { end(download.layer) }
        for blob in mirrored { queue.endMirroring(blob, of: "\(blob.hex)/app") }
        #expect(pulls.isEmpty && !queue.delaysPreheating)
    }
}
