import Synchronization
import TestSupport
import Testing

@testable import HTTPTransfer

@Suite struct ThreadPlacementTests {
    private var placement = ThreadPlacement(maxThreads: 4)

    private mutating func begin(_ origin: String = "a", isDownload: Bool = true) -> ThreadPlacement.Location {
        placement.begin(origin, isDownload: isDownload) { _ in true }
    }

    @Test mutating func downloadsAreSpreadEvenlyUpToTheLimitOfThreads() {
        let threads = (0..<8).map { _ in begin().thread }
        #expect(threads == [0, 1, 2, 3, 0, 1, 2, 3])
        #expect(placement.threads == 4)
    }

    @Test mutating func documentsAndSingleDownloadsStartNoThread() {
        for _ in 0..<20 { _ = begin(isDownload: false) }
        for number in 0..<20 {
            let place = begin("\(number)")
            placement.end(place)
        }
        #expect(placement.threads == 1)
    }

    @Test mutating func aThreadThatCannotStartGetsNoExchange() {
        _ = begin()
        let place = placement.begin("a", isDownload: true) { _ in false }
        #expect(place.thread == 0 && placement.threads == 1)
    }

    @Test mutating func peersThatWereFirstCalledInTurnDoNotShareOneThread() {
        for number in 0..<8 {
            let place = begin("\(number)")
            placement.end(place)
        }
        let threads = (0..<8).map { begin("\($0)").thread }
        #expect(Set(threads).count == 4)
    }

    @Test mutating func onlyIdleAdditionalThreadsRetire() {
        let (first, second) = (begin(), begin())
        equal(placement.retire(second.thread), false)
        placement.end(first)
        placement.end(second)
        equal(placement.retire(first.thread), false)
        equal(placement.retire(second.thread), true)
        _ = begin(isDownload: false)
        equal(begin(isDownload: false).thread, 0)
        #expect(placement.threads == 1)
    }

    @Test mutating func anOriginGetsNoMoreConnectionsThanItUsesAtOnce() {
        let seed = SeededGenerator.seedOfThisRun(environment: [:])
        print("seed \(seed)")
        var generator = SeededGenerator(seed: seed)
        var running: [ThreadPlacement.Location] = []
        var idle: [String: [Int]] = [:]
        for _ in 0..<5000 {
            let origin = "\(Int.random(in: 0..<3, using: &generator))"
            if Bool.random(using: &generator), running.count(where: { $0.origin == origin }) < 6 {
                let place = begin(origin, isDownload: Bool.random(using: &generator))
                if let index = idle[origin]?.firstIndex(of: place.thread) { idle[origin]?.remove(at: index) }
                running.append(place)
            } else if !running.isEmpty {
                let place = running.remove(at: Int.random(in: running.indices, using: &generator))
                placement.end(place)
                idle[place.origin, default: []].append(place.thread)
            }
            #expect(running.count { $0.origin == origin } + idle[origin, default: []].count <= 6)
        }
    }
}

@Suite(.timeLimit(.minutes(2))) struct TransferThreadTests {
    /// Runs downloads that are all paused at the same time. Returns how many of them opened a connection.
    private func download(_ count: Int, with client: TransferClient, from server: PythonServer) async throws -> Int {
        let controls = (0..<count).map { _ in client.makeControl() }
        let begun = Mutex<Set<Int>>([])
        let isOpen = Atomic(false)
        let request = TransferRequest(
            url: "http://\(server.host)/bytes/1000000",
            timeouts: TransferTimeouts(connect: .seconds(60), firstByte: .seconds(60), progressWindow: .seconds(60)),
            bufferSize: .blob)
        return try await withThrowingTaskGroup(of: TransferResult.self) { group in
            for (number, control) in controls.enumerated() {
                let sink = TransferSink(
                    head: { _ in .deliver(limit: .max) },
                    body: { _ in
                        begun.withLock { _ = $0.insert(number) }
                        return isOpen.load(ordering: .acquiring) ? .continue : .pause
                    })
                group.addTask { try await client.perform(request, control: control, sink: sink) }
            }
            #expect(await Wait.eventually(.seconds(60)) { begun.withLock { $0.count == count } })
            #expect(client.dispatcher.threads == 4)
            isOpen.store(true, ordering: .releasing)
            for control in controls { control.resume() }
            var opened = 0
            for try await result in group {
                #expect(result.bytesReceived == 1_000_000)
                if !result.isConnectionReused { opened += 1 }
            }
            return opened
        }
    }

    @Test func sixtyFourDownloadsHaveAConnectionEachAndReuseThem() async throws {
        let server = try OddServer.start()
        let client = TransferClient(
            limits: TransferLimits(onDemandPerOrigin: 64, maxIdleConnections: 64), maxThreads: 4)
        #expect(client.dispatcher.threads == 1)
        #expect(try await download(64, with: client, from: server) == 64)
        #expect(try await download(64, with: client, from: server) == 0)
        await client.shutDown()
    }

    @Test func additionalThreadsEndWhenIdleAndStartAgain() async throws {
        let server = try OddServer.start()
        let client = TransferClient(maxThreads: 4, threadRest: .milliseconds(20))
        for _ in 0..<2 {
            _ = try await download(4, with: client, from: server)
            #expect(await Wait.eventually(.seconds(60)) { client.dispatcher.threads == 1 })
        }
    }

    @Test func anExchangeThatWaitsForAConnectionCanBeCancelled() async throws {
        let server = try OddServer.start()
        let client = TransferClient(limits: TransferLimits(onDemandPerOrigin: 1))
        let request = TransferRequest(
            url: "http://\(server.host)/silent", timeouts: TransferTimeouts(firstByte: .seconds(60)))
        let first = Task { try await client.perform(request, sink: .collecting(limit: 10)) }
        #expect(await Wait.eventually(.seconds(30)) { server.log.contains("/silent") })
        let second = Task { try await client.perform(request, sink: .collecting(limit: 10)) }
        for task in [second, first] {
            task.cancel()
            let error = await #expect(throws: TransferError.self) { try await task.value }
            #expect(error?.code == .cancelled)
        }
        let next = TransferRequest(url: "http://\(server.host)/bytes/5")
        #expect(try await client.perform(next, sink: .collecting(limit: 10)).body.count == 5)
    }
}
