import ChunkCore
import Integrity
import LinuxSystem
import Logging
import TestSupport
import Testing

@testable import Fetching

@Suite(.timeLimit(.minutes(1))) struct GateClientTests {
    /// A gate that answers only `hello` and the offer of one layer. It counts the other offers.
    private func serve(_ listener: PacketSocket, answering small: Digest, stalled: Monitor<Int>) throws {
        let socket: PacketSocket = try listener.accept()
        while let message = try socket.receive(limit: GateProtocol.maxFrameSize, maxDescriptors: 1) {
            let (request, number) = try GateProtocol.decodeRequest(message.bytes)
            switch request {
            case .hello:
                try socket.send(GateProtocol.encode(.helloReply(integrityGap: false, epoch: 1), number: number))
            case .offerLayer(small):
                try socket.send(GateProtocol.encode(.reply(errno: 0, value: 0, message: ""), number: number))
            default: stalled.withLock { $0 += 1 }
            }
        }
    }

    @Test func theOffersOfAStalledRepositoryLeaveCallsForAnother() async throws {
        let directory = try TemporaryDirectory()
        defer { withExtendedLifetime(directory) {} }
        let listener: PacketSocket = try PacketSocket.listen(path: directory.path + "/gate", mode: 0o600)
        let (small, stalled) = (SHA256.hash([UInt8]()), Monitor(0))
        // It ends with an error when the client stops.
        try LinuxSystem.Thread.start("gate") { try? serve(listener, answering: small, stalled: stalled) }.detach()
        let client = try GateClient(
            path: directory.path + "/gate", arena: Arena(slotSize: 4096, slotCount: 1), fetchQueue: FetchEventQueue(),
            logger: Logger(label: "test"))
        try client.start()
        defer { client.stop() }
        try #require(await client.isBack(within: .seconds(30)))
        let offers: [Task<GateClient.OfferResult, any Error>] = (0..<GateConnection.maxCalls).map { number in
            Task { try await client.offerLayer(SHA256.hash([UInt8(number)]), [], of: "r/stalled") }
        }
        defer { for offer in offers { offer.cancel() } }
        try #require(await Wait.eventually(.seconds(30)) { stalled.withLock { $0 >= 8 } })
        #expect(try await client.offerLayer(small, [], of: "r/small") == .taken)
        #expect(stalled.withLock { $0 } == 8)
    }
}
