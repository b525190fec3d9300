import Concurrency
import HTTPServing
import LinuxSystem
import NIOCore
import NIOPosix
import Synchronization
import TestSupport
import Testing

@testable import Agent
@testable import ControlTool
@testable import Mirror
@testable import PKI

/// Something that happens once.
private final class Latch: Sendable {
    private let isOpen = Atomic<Bool>(false)
    private let signal = Signal()

    func open() {
        isOpen.store(true, ordering: .releasing)
        signal.wake()
    }

    /// False if the task is cancelled first, or after a timeout.
    func wait() async -> Bool { await signal.wait(atMost: .seconds(50)) { isOpen.load(ordering: .acquiring) } }
}

private final class Transcript: ChannelInboundHandler, Sendable {
    typealias InboundIn = ByteBuffer
    let text = Mutex("")
    let closed = Latch()

    func channelRead(context: ChannelHandlerContext, data: NIOAny) {
        let more = String(buffer: unwrapInboundIn(data))
        text.withLock { $0 += more }
    }

    func channelInactive(context: ChannelHandlerContext) { closed.open() }
}

private final class EndlessBody: StreamedBody {
    private let released: Latch

    init(released: Latch) { self.released = released }
    deinit { released.open() }

    func next() async -> ByteBuffer? { ByteBuffer(repeating: 65, count: 256 << 10) }
}

/// Slow, oversized and abandoned requests, under the policy of each port.
@Suite(.timeLimit(.minutes(1))) struct ResponderTests {
    enum Port: CaseIterable {
        case mirror, hub, issuer, webPage, dockerPlugin

        var policy: ResponderPolicy {
            switch self {
            case .mirror: .mirror
            case .hub: LocalServer.policy
            case .issuer: TLSEndpoint.policy
            case .webPage: UISite.policy
            case .dockerPlugin: DockerPlugin.policy
            }
        }
    }

    private static let get: String = "GET / HTTP/1.1\r\n\r\n"
    private static let describeBody: HTTPServer.Respond = { call in
        ServerResponse(200, body: .bytes(Array((call.isBodyDiscarded ? "discarded" : "\(call.body.count)").utf8)))
    }

    private let group = MultiThreadedEventLoopGroup.singleton

    private func post(bytes: Int) -> String {
        "POST / HTTP/1.1\r\nConnection: close\r\nContent-Length: \(bytes)\r\n\r\n"
            + String(repeating: "a", count: bytes)
    }

    private func serve(_ policy: ResponderPolicy, _ respond: @escaping HTTPServer.Respond = describeBody) async throws
        -> HTTPServer
    {
        try await HTTPServer.start(host: "127.0.0.1", port: 0, group: group, policy: policy, respond: respond)
    }

    /// Without a transcript, the client reads nothing.
    private func send(_ request: String, to server: HTTPServer, _ transcript: Transcript? = nil) async throws
        -> any Channel
    {
        let client: any Channel = try await ClientBootstrap(group: group)
            .channelOption(ChannelOptions.autoRead, value: transcript != nil)
            .channelInitializer { $0.pipeline.addHandler(transcript ?? Transcript()) }
            .connect(to: try #require(server.channel.localAddress)).get()
        client.writeAndFlush(ByteBuffer(string: request), promise: nil)
        return client
    }

    /// Returns what the server sends before it closes the connection, and stops the server.
    private func exchange(_ request: String, with server: HTTPServer) async throws -> String {
        let transcript = Transcript()
        _ = try await send(request, to: server, transcript)
        #expect(await transcript.closed.wait())
        await server.stop()
        return transcript.text.withLock { $0 }
    }

    @Test(arguments: Port.allCases) func theLargestBodyIsAnsweredWithThePortsHeaders(_ port: Port) async throws {
        let limit: Int = port.policy.maxBodyBytes
        let response: String = try await exchange(post(bytes: limit), with: serve(port.policy))
        let first: String =
            switch port {
            case .mirror: "Docker-Distribution-Api-Version: registry/2.0"
            case .hub: "Content-Length: 5"
            case .issuer: "content-type: text/plain"
            case .webPage: "cache-control: no-store\r\ncontent-security-policy: default-src 'none';"
            case .dockerPlugin: "Content-Type: application/json"
            }
        #expect(response.hasPrefix("HTTP/1.1 200 OK\r\n" + first) && response.hasSuffix("\r\n\r\n\(limit)"))
    }

    @Test(arguments: Port.allCases) func anOversizedBodyNeverReachesTheResponder(_ port: Port) async throws {
        let response: String = try await exchange(post(bytes: port.policy.maxBodyBytes + 1), with: serve(port.policy))
        switch port {
        case .mirror, .hub, .webPage: #expect(response == "")
        case .issuer: #expect(response.hasPrefix("HTTP/1.1 413 ") && response.hasSuffix("the body is too large\n"))
        case .dockerPlugin: #expect(response.hasPrefix("HTTP/1.1 200 ") && response.hasSuffix("discarded"))
        }
    }

    @Test(arguments: Port.allCases) func anOversizedHeadIsRefused(_ port: Port) async throws {
        let size = (port == .mirror ? 33 : 17) << 10
        let request: String = "GET / HTTP/1.1\r\nA: \(String(repeating: "a", count: size))\r\n\r\n"
        let response: String = try await exchange(request, with: serve(port.policy))
        // Unread bytes make the kernel reset the connection, which can overtake the response.
        #expect(response == "" || response.hasPrefix("HTTP/1.1 4"))
    }

    @Test(arguments: Port.allCases) func anUnfinishedRequestLosesItsConnection(_ port: Port) async throws {
        var policy: ResponderPolicy = port.policy
        policy.flow.request = .milliseconds(20)
        #expect(try await exchange(String(post(bytes: 1).dropLast()), with: serve(policy)) == "")
        policy.flow.idle = .milliseconds(20)
        #expect(try await exchange("", with: serve(policy)) == "")
    }

    @Test(arguments: Port.allCases) func aResponseThatIsNotReadIsReleased(_ port: Port) async throws {
        var policy: ResponderPolicy = port.policy
        policy.flow.stall = .milliseconds(20)
        let released = Latch()
        let server: HTTPServer = try await serve(policy) { _ in
            ServerResponse(200, body: .stream(EndlessBody(released: released), length: 1 << 40))
        }
        let client: any Channel = try await send(Self.get, to: server)
        #expect(await released.wait())
        client.close(promise: nil)
        await server.stop()
    }

    @Test(arguments: Port.allCases) func anAbandonedRequestIsCancelledUnlessItMustFinish(_ port: Port) async throws {
        let began = Latch()
        let closed = Latch()
        let ended = Latch()
        let wasCancelled = Monitor<Bool>(false)
        let server = try await HTTPServer.start(
            host: "127.0.0.1", port: 0, group: group, policy: port.policy,
            prepare: { $0.closeFuture.whenComplete { _ in closed.open() } },
            respond: { _ in
                began.open()
                _ = await closed.wait()
                wasCancelled.withLock { $0 = Task.isCancelled }
                ended.open()
                return ServerResponse(200)
            })
        let client: any Channel = try await send(Self.get, to: server)
        #expect(await began.wait())
        client.close(promise: nil)
        #expect(await ended.wait())
        #expect(wasCancelled.withLock { $0 } == [.mirror, .hub, .webPage].contains(port))
        await server.stop()
    }

    @Test(arguments: [Port.issuer, .dockerPlugin]) func aConnectionCarriesOneRequest(_ port: Port) async throws {
        #expect(try await exchange(Self.get, with: serve(port.policy)).hasSuffix("Connection: close\r\n\r\n0"))
    }

    @Test func aBodyWithoutALengthIsSentInChunks() async throws {
        final class Words: StreamedBody {
            private let left = Monitor<[String]>(["three", "one"])

            func next() async -> ByteBuffer? { left.withLock { $0.popLast() }.map { ByteBuffer(string: $0) } }
        }
        let server = try await serve(Port.mirror.policy) { _ in
            var response = ServerResponse(200, body: .stream(Words(), length: nil))
            response.closesConnection = true
            return response
        }
        let response = try await exchange(Self.get, with: server)
        #expect(response.contains("transfer-encoding: chunked\r\n") && response.contains("Connection: close\r\n"))
        #expect(response.hasSuffix("\r\n\r\n3\r\none\r\n5\r\nthree\r\n0\r\n\r\n"))
    }

    @Test func aUnixSocketIsServed() async throws {
        let directory = try TemporaryDirectory()
        defer { withExtendedLifetime(directory) {} }
        let server = try await HTTPServer.start(
            socket: StreamListener.duplicate(StreamListener.listen(path: directory.path + "/s")), group: group,
            policy: DockerPlugin.policy, respond: Self.describeBody)
        #expect(try await exchange(post(bytes: 3), with: server).hasSuffix("\r\n\r\n3"))
    }
}
