import ChunkCore
import Glibc
import LinuxSystem
import NIOCore
import TestSupport
import Testing

@testable import Snapshotter

/// Responses of chunkd, and of one that was taken over.
@Suite("Asking chunkd for an image", .timeLimit(.minutes(1)))
struct AgentClientTests {
    /// What the scripted chunkd does after it has written a response.
    enum Then { case close, wait, repeating(String, pauseMilliseconds: UInt32) }

    private let directory: TemporaryDirectory
    private let requests = Monitor<[String]>([])
    private let request: ContainerPullRequest
    private var client: AgentClient

    private static let head = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n"
    private static let progress = chunk("{\"progress\":{\"phase\":\"pull\"}}")

    private static func chunk(_ line: String) -> String { "\(String(line.utf8.count + 1, radix: 16))\r\n\(line)\n\r\n" }
    private static func end(_ outcome: String) -> String {
        chunk("{\"result\":{\"outcome\":\"\(outcome)\",\"mountPath\":\"/\"}}") + "0\r\n\r\n"
    }
    private func result(_ outcome: String) -> String { Self.head + Self.end(outcome) }
    private func status(_ code: Int) -> String { "HTTP/1.1 \(code) X\r\ncontent-length: 3\r\n\r\n{}\n" }

    init() throws {
        signal(SIGPIPE, SIG_IGN)
        directory = try TemporaryDirectory(prefix: "request")
        let digest = try #require(Digest(rawBytes: [UInt8](repeating: 7, count: 32)))
        request = ContainerPullRequest(manifestDigest: digest, reference: "r.example:5000/team/app:1")
        client = AgentClient(socket: ControlSocket(path: directory.path + "/control.sock"))
        client.socket.silenceLimit = .seconds(20)
        client.pause = .milliseconds(20)
    }

    /// Pulls from a program that reads each request and writes the next of `answers`. It returns only after the client
    /// has closed a connection that is kept open.
    private func pull(
        _ answers: [String], then: Then = .close, _ request: ContainerPullRequest? = nil
    ) async throws -> AgentClient.Answer {
        unlink(client.socket.path)
        requests.update { $0 = [] }
        let listener = try StreamListener.listen(path: client.socket.path)
        let thread = try Thread.start("agent") { [requests] in
            for answer in answers {
                let caller = accept(listener.descriptor, nil, nil)
                guard caller >= 0 else { return }
                let file = File(owning: caller)
                var buffer = [UInt8](repeating: 0, count: 4096)
                let count = read(file.descriptor, &buffer, buffer.count)
                requests.update { $0.append(String(decoding: buffer[..<max(0, count)], as: UTF8.self)) }
                // A bar is a pause.
                for (index, part) in answer.split(separator: "|").map(String.init).enumerated() {
                    // The parts must arrive in separate reads.
                    if index > 0 { usleep(250_000) }
                    _ = write(file.descriptor, part, part.utf8.count)
                }
                switch then {
                case .close: break
                case .wait: _ = read(file.descriptor, &buffer, buffer.count)
                case .repeating(let more, let pause):
                    // Paces the progress lines.
                    while write(file.descriptor, more, more.utf8.count) > 0 { usleep(pause * 1000) }
                }
            }
        }
        defer {
            // It may wait for a request that does not come.
            shutdown(listener.descriptor, Int32(SHUT_RDWR))
            thread.join()
        }
        return await client.pull(request ?? self.request)
    }

    @Test("the outcome is yes, no or not now, and nothing else of a response is used")
    func outcomes() async throws {
        #expect(try await pull([result("mounted")]) == .mounted)
        #expect(requests.withLock { $0.count == 1 && $0[0].hasPrefix("POST /v1/container-pulls ") })
        #expect(try await pull([result("leftToContainerd")]) == .oci)
        #expect(try await pull([result("undecided")]).undecided != nil)
        for outcome in ["failed", "nodeUnavailable"] { #expect(try await pull([result(outcome)]).unavailable != nil) }
        // Release 0.5.0 names a registry's errors, which must not fail the pull.
        for outcome in ["registryFailing", "registrySilent", "registryBusy"] {
            #expect(try await pull([result(outcome)]).undecided != nil)
        }
    }

    @Test("a malformed, unknown or endless response is not believed")
    func malformed() async throws {
        for odd in [
            "HTTP", "HTTP/1.1 2", "HTTP/1.1 +20 x", "SSH-2.0-OpenSSH", "\0\0\0\0\0\0\0\0\0\0\0\0", status(200),
            status(500), result("future"), Self.head + Self.chunk(String(repeating: "[", count: 30_000)) + "0\r\n\r\n",
        ] {
            #expect(try await pull([odd]).undecided != nil, "\(odd.prefix(80))")
        }
        let flood = Then.repeating(String(repeating: "x", count: 4000), pauseMilliseconds: 0)
        for start in ["HTTP/1.1 200 ", "HTTP/1.1 200 OK\r\n\r\n"] {
            #expect(try await pull([start], then: flood).undecided?.contains("invalid response") == true)
        }
    }

    @Test("a chunkd that ends before or during a pull is asked again: it is being replaced")
    func replaced() async throws {
        #expect(try await pull(["", Self.head + Self.progress, result("mounted")]) == .mounted)
        #expect(try await pull(["", "", "", "", result("mounted")]).undecided?.contains("see its log") == true)
    }

    @Test("one request stays open while chunkd reports progress, for a bounded time")
    mutating func pulling() async throws {
        client.socket.silenceLimit = .seconds(2)
        let slow = Self.head + String(repeating: Self.progress + "|", count: 10) + Self.end("mounted")
        #expect(try await pull([slow]) == .mounted)
        (client.socket.silenceLimit, client.pullLimit) = (.seconds(20), .milliseconds(300))
        let endless = Then.repeating(Self.progress, pauseMilliseconds: 20)
        #expect(try await pull([Self.head], then: endless).unavailable?.contains("has been pulling") == true)
    }

    @Test("a chunkd with too many requests is asked again")
    mutating func busy() async throws {
        #expect(try await pull([status(429), result("mounted")]) == .mounted)
        (client.pause, client.pullLimit) = (.seconds(10), .seconds(20))
        #expect(try await pull([status(429)]).unavailable?.contains("requests") == true)
    }

    @Test("the request is closed when the caller has gone")
    func abandoned() async throws {
        let task = Task { [self] in try await pull([Self.head + Self.progress], then: .wait) }
        // Polls until the request has arrived.
        while requests.withLock({ $0.isEmpty }) { try await Task.sleep(for: .milliseconds(10)) }
        task.cancel()
        #expect(try await task.value == .cancelled)
    }

    @Test("a chunkd that does not answer, or is not there, costs a bounded time")
    mutating func silence() async throws {
        (client.socket.silenceLimit, client.socket.connectLimit) = (.milliseconds(200), .milliseconds(100))
        for start in ["", Self.head + Self.progress] {
            #expect(try await pull([start], then: .wait).undecided?.contains("timed out") == true)
        }
        unlink(client.socket.path)
        #expect(await client.pull(request).undecided != nil)
    }

    @Test("a chunkd that has never run is not awaited, and one that restarts is")
    mutating func firstContact() async throws {
        // A deadline cannot lie before the machine's boot, so the wait begins there and ends now.
        client.socket.connectLimit = NIODeadline.now() - NIODeadline.distantPast
        client.socket.firstContact = FirstContact(awaitedSince: .distantPast)
        #expect(await client.pull(request).undecided != nil)
        #expect(try await pull([result("mounted")]) == .mounted)
        unlink(client.socket.path)
        client.socket.connectLimit = .milliseconds(200)
        let start = ContinuousClock.now
        #expect(await client.pull(request).undecided != nil)
        #expect(ContinuousClock.now - start >= .milliseconds(200))
    }

    @Test("a reference cannot add fields to the request")
    func references() async throws {
        var odd = request
        odd.reference = "a\",\"chain\":\"b"
        #expect(try await pull([status(400)], odd).undecided != nil)
        #expect(requests.withLock { $0[0].contains(#""a\",\"chain\":\"b""#) })
    }
}

extension AgentClient.Answer {
    fileprivate var unavailable: String? { if case .unavailable(let reason) = self { reason } else { nil } }
    fileprivate var undecided: String? { if case .undecided(let reason) = self { reason } else { nil } }
}
