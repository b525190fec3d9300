import Catalogue
import ChunkModel
import Glibc
import LinuxSystem
import TestSupport
import Testing

@testable import Snapshotter

/// Answers of a chunkd that was taken over.
@Suite("Asking chunkd for an image", .timeLimit(.minutes(1)))
struct ImageRequestTests {
    private let directory: TemporaryDirectory
    private let image: SnapshotRecord.Image
    private var socket: String { directory.path + "/control.sock" }

    init() throws {
        directory = try TemporaryDirectory(prefix: "request")
        let digest = try #require(Digest(rawBytes: [UInt8](repeating: 7, count: 32)))
        image = .init(manifest: digest, reference: "r.example:5000/team/app:1")
    }

    /// Asks a program that reads each request and writes one of `answers`, and then `more` for ever if there is any.
    private func ask(
        _ answers: String..., more: String = "", isNeeded: Bool = true, pullLimit: Duration = .milliseconds(250)
    ) throws -> ImageRequest.Answer {
        unlink(socket)
        let listener = try StreamListener.listen(path: socket)
        let thread = try Thread.start("hostile") {
            for answer in answers {
                let caller = accept(listener.descriptor, nil, nil)
                guard caller >= 0 else { return }
                let file = File(owning: caller)
                var buffer = [UInt8](repeating: 0, count: 4096)
                _ = read(file.descriptor, &buffer, buffer.count)
                _ = write(file.descriptor, answer, answer.utf8.count)
                while !more.isEmpty, write(file.descriptor, more, more.utf8.count) > 0 {}
            }
        }
        defer {
            // It may wait for a request that does not come.
            shutdown(listener.descriptor, Int32(SHUT_RDWR))
            thread.join()
        }
        var request = ImageRequest(socket: socket)
        request.limit = .seconds(5)
        request.pullLimit = pullLimit
        request.pause = .milliseconds(100)
        return request.ask(image) { isNeeded }
    }

    @Test("a status is yes, no or not now, and nothing else of an answer is looked at")
    func answers() throws {
        signal(SIGPIPE, SIG_IGN)
        #expect(try ask("HTTP/1.1 200 OK\r\n\r\n{\"mountPath\":\"/\"}") == .mounted)
        #expect(try ask("HTTP/1.1 422 Unprocessable\r\n") == .ordinary)
        #expect(try ask("HTTP/1.1 200", more: String(repeating: "x", count: 4000)) == .mounted)
        guard case .unavailable = try ask("HTTP/1.1 507 Full\r\n") else { Issue.record("507"); return }
        for (status, words) in [("429", "requests"), ("520", "5xx"), ("521", "is not responding"), ("529", "429")] {
            guard case .unavailable(let reason) = try ask("HTTP/1.1 \(status) \r\n") else {
                Issue.record("containerd would go on after \(status)")
                return
            }
            #expect(reason.contains(words) && (status == "429" || reason.contains("r.example:5000")))
        }
        for odd in [
            "HTTP", "HTTP/1.1 2", "HTTP/1.1 +20 x", "SSH-2.0-OpenSSH", "HTTP/1.1 404 Not Found",
            "\0\0\0\0\0\0\0\0\0\0\0\0",
        ] {
            guard case .undecided = try ask(odd) else { Issue.record("\(odd) was believed"); return }
        }
    }

    @Test("a chunkd that ends before it has answered is asked again: it is being replaced")
    func replaced() throws {
        signal(SIGPIPE, SIG_IGN)
        #expect(try ask("", "HTTP/1.1 200 OK\r\n") == .mounted)
        guard case .undecided(let reason) = try ask("", "", "", "", pullLimit: .seconds(10)) else {
            Issue.record("silence was believed"); return
        }
        #expect(reason.contains("see its log"))
    }

    @Test("an image whose layers are being pulled is asked for again, for a bounded time")
    func pulling() throws {
        #expect(try ask("HTTP/1.1 522 \r\n", "HTTP/1.1 200 OK\r\n") == .mounted)
        let answers = "HTTP/1.1 522 \r\n"
        guard case .unavailable = try ask(answers, answers, answers) else { Issue.record("asked for ever"); return }
    }

    @Test("a chunkd with too many requests is asked again")
    func busy() throws {
        unlink(socket)
        let listener = try StreamListener.listen(path: socket)
        let thread = try Thread.start("busy") {
            for answer in ["HTTP/1.1 429 \r\n", "HTTP/1.1 200 OK\r\n"] {
                let file = File(owning: accept(listener.descriptor, nil, nil))
                var buffer = [UInt8](repeating: 0, count: 4096)
                _ = read(file.descriptor, &buffer, buffer.count)
                _ = write(file.descriptor, answer, answer.utf8.count)
            }
        }
        var request = ImageRequest(socket: socket)
        request.limit = .seconds(5)
        request.pause = .milliseconds(20)
        #expect(request.ask(image) == .mounted)
        thread.join()
    }

    @Test("an image is not asked for again when the caller has gone")
    func abandoned() throws {
        guard case .unavailable(let reason) = try ask("HTTP/1.1 522 \r\n", "HTTP/1.1 200 OK\r\n", isNeeded: false)
        else { Issue.record("asked again"); return }
        #expect(reason.contains("was cancelled"))
    }

    @Test("a chunkd that does not answer, or is not there, costs a bounded time")
    func silence() throws {
        let listener = try StreamListener.listen(path: socket)
        var request = ImageRequest(socket: socket)
        request.limit = .milliseconds(200)
        request.patience = .milliseconds(100)
        guard case .undecided = request.ask(image) else { Issue.record("silence was believed"); return }
        withExtendedLifetime(listener) {}
        unlink(socket)
        guard case .undecided = request.ask(image) else { Issue.record("an absent chunkd was believed"); return }
    }

    @Test("a reference that could be more than one is not passed on")
    func references() throws {
        let odd = SnapshotRecord.Image(manifest: image.manifest, reference: "a\",\"manifestDigest\":\"b")
        guard case .undecided(let reason) = ImageRequest(socket: socket).ask(odd) else { Issue.record("sent"); return }
        #expect(reason.contains("is not a valid reference"))
    }
}
