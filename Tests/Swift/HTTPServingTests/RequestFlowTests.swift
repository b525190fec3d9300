import HTTPServing
import NIOCore
import NIOHTTP1
import NIOPosix
import Synchronization
import Testing

/// Answers each request with `size` bytes, or never.
private final class Answering: ChannelInboundHandler {
    typealias InboundIn = HTTPServerRequestPart
    typealias OutboundOut = HTTPServerResponsePart
    private let size: Int?
    private let asked: Tally

    init(size: Int?, _ asked: Tally) { (self.size, self.asked) = (size, asked) }

    func channelRead(context: ChannelHandlerContext, data: NIOAny) {
        guard case .end = unwrapInboundIn(data) else { return }
        asked.add()
        guard let size else { return }
        let head = HTTPResponseHead(version: .http1_1, status: .ok, headers: ["content-length": "\(size)"])
        context.write(wrapOutboundOut(.head(head)), promise: nil)
        context.write(wrapOutboundOut(.body(.byteBuffer(ByteBuffer(repeating: 65, count: size)))), promise: nil)
        context.writeAndFlush(wrapOutboundOut(.end(nil)), promise: nil)
    }

    func errorCaught(context: ChannelHandlerContext, error: any Error) { context.close(promise: nil) }
}

/// Requests that handlers of one server were asked.
private final class Tally: Sendable {
    private let value = Atomic<Int>(0)
    func add() { value.add(1, ordering: .relaxed) }
    var now: Int { value.load(ordering: .relaxed) }
}

/// The bytes that a client received, and whether the server ended the connection.
private final class Received: ChannelInboundHandler, Sendable {
    typealias InboundIn = ByteBuffer
    private let bytes = Mutex(0)
    var count: Int { bytes.withLock { $0 } }

    func channelRead(context: ChannelHandlerContext, data: NIOAny) {
        let more = unwrapInboundIn(data).readableBytes
        bytes.withLock { $0 += more }
    }
}

@Suite(.timeLimit(.minutes(1))) struct RequestFlowTests {
    private let group = MultiThreadedEventLoopGroup.singleton
    private let asked = Tally()
    private let request = ByteBuffer(string: "GET / HTTP/1.1\r\nhost: h\r\n\r\n")

    private func serve(
        answers size: Int?, connections limit: Int = 8, idle: TimeAmount = .seconds(30),
        stall: TimeAmount = .seconds(30),
        _ body: (Int) async throws -> Void
    ) async throws {
        let connections = ServerConnections(limit: limit)
        let (asked, limits) = (asked, RequestFlowLimits(idle: idle, stall: stall))
        let bootstrap = Listener.bootstrap(group) {}
            .childChannelOption(ChannelOptions.socketOption(.so_sndbuf), value: 16 << 10)
            .childChannelInitializer { channel in
                channel.eventLoop.makeCompletedFuture {
                    guard connections.admit(channel) else { throw ChannelError.eof }
                    try RequestFlow.configure(channel, limits, connections)
                    try channel.pipeline.syncOperations.addHandler(Answering(size: size, asked))
                }
            }
        let server = try await Listener.listen(bootstrap, host: "127.0.0.1", port: 0, group)
        let port = try #require(server.localAddress?.port)
        let result: Result<Void, any Error>
        do { result = .success(try await body(port)) } catch { result = .failure(error) }
        try await server.close()
        await connections.closeAll()
        try result.get()
    }

    /// A client; one that does not read takes what its small buffer takes.
    private func connect(_ port: Int, reads: Received? = nil) async throws -> any Channel {
        try await ClientBootstrap(group: group).channelOption(ChannelOptions.socketOption(.so_rcvbuf), value: 4096)
            .channelOption(ChannelOptions.autoRead, value: reads != nil)
            .channelInitializer { channel in
                channel.eventLoop.makeCompletedFuture {
                    if let reads { try channel.pipeline.syncOperations.addHandler(reads) }
                }
            }
            .connect(host: "127.0.0.1", port: port).get()
    }

    @Test func aClientThatReadsNothingIsAnsweredOnceAndLosesItsConnectionWhenItAsksAgain() async throws {
        try await serve(answers: 4 << 20) { port in
            let client = try await connect(port)
            var sent = 0
            // The server closes at the second request; how soon the client's writes fail is the kernel's affair.
            await #expect(throws: (any Error).self) {
                while sent < 1_000_000 {
                    try await client.writeAndFlush(request)
                    sent += 1
                }
            }
            #expect(asked.now == 1)
        }
    }

    @Test func aClientThatTakesItsAnswersMayAskAsOftenAsItLikes() async throws {
        try await serve(answers: 100_000) { port in
            let received = Received()
            let client = try await connect(port, reads: received)
            for number in 1...20 {
                try await client.writeAndFlush(request)
                while received.count < number * 100_000 { await Task.yield() }
            }
            #expect(asked.now == 20)
            try await client.close()
        }
    }

    @Test func aSilentClientAndOneThatTakesNothingAreCutOff() async throws {
        try await serve(answers: 4 << 20, idle: .seconds(1), stall: .milliseconds(200)) { port in
            let silent = try await connect(port, reads: Received())
            try await silent.closeFuture.get()
            let slow = try await connect(port)
            try await slow.writeAndFlush(request)
            while asked.now < 1, slow.isActive { await Task.yield() }
            await #expect(throws: (any Error).self) {
                while true { try await slow.writeAndFlush(ByteBuffer(string: " ")) }
            }
        }
    }

    @Test func whereNobodyWaitsForItsClientANewcomerIsNotLetIn() async throws {
        try await serve(answers: nil, connections: 2) { port in
            for _ in 0..<2 { try await connect(port, reads: Received()).writeAndFlush(request) }
            while asked.now < 2 { await Task.yield() }
            try await connect(port, reads: Received()).closeFuture.get()
        }
    }

    @Test func aSecondServerAtAPortIsAnErrorThoughThePortIsShared() async throws {
        try await serve(answers: nil) { port in
            await #expect(throws: IOError.self) {
                _ = try await Listener.listen(Listener.bootstrap(group) {}, host: "127.0.0.1", port: port, group)
            }
        }
    }
}
