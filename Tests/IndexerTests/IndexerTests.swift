import ChunkCore
import Integrity
import LazyIndex
import OCISpec
import Testing

@testable import Indexer
@testable import PeerNetwork

@Suite("The indexer's queue")
struct IndexerTests {
    private func image(_ seed: Int, in repository: String = "team") throws -> Reference {
        let digest = SHA256.hash(Array("\(seed)".utf8))
        return try Reference("registry.test/\(repository)/app@\(digest)")
    }

    @Test("an image is read once, however many nodes ask for it, and tried again some time after it failed")
    func once() throws {
        var queue = IndexQueue()
        let first = try image(1)
        let second = try image(2)
        #expect(queue.add(first, now: .zero) == .taken && queue.add(first, now: .zero) == .known)
        #expect(queue.add(second, now: .zero) == .taken)
        #expect(queue.next() == first)
        #expect(queue.add(first, now: .zero) == .known, "it is being read")
        queue.end(first, isMade: true, now: .seconds(1))
        #expect(queue.next() == second && queue.next() == nil)
        queue.end(second, isMade: false, now: .seconds(1))
        #expect(queue.add(first, now: .seconds(90_000)) == .known)
        #expect(queue.add(second, now: .seconds(2)) == .known)
        #expect(queue.add(second, now: .seconds(700)) == .taken)
        #expect(queue.add(try image(1, in: "copy"), now: .seconds(700)) == .taken, "nodes look beside the copy")
    }

    @Test("no number of requests makes the queue grow without a limit")
    func full() throws {
        var queue = IndexQueue()
        var answers: [IndexQueue.Answer] = []
        for seed in 0..<1100 {
            answers.append(queue.add(try image(seed), now: .zero))
        }
        #expect(answers.count { $0 == .taken } == 1024 && answers.last == .full && queue.count == 1024)
    }

    @Test("a request names an image by its digest; everything else is refused")
    func requests() async throws {
        let server = IndexerServer()
        let peer = try #require(NodeName("node-1"))
        func status(_ method: String, _ path: String, _ body: String) async -> Int {
            await server.respond(
                to: PeerRequest(peer: peer, method: method, target: path, headers: [], body: Array(body.utf8))
            )
            .status
        }
        let image = try image(1)
        #expect(await status("POST", "/v1/indexes", "\(image)") == 202)
        #expect(await status("POST", "/v1/indexes", "\(image)") == 202 && server.count == 1)
        for odd in ["", "registry.test/team/app:1", "file:///etc/passwd", "\0\u{7}", "@sha256:00"] {
            #expect(await status("POST", "/v1/indexes", odd) == 400, "\(odd)")
        }
        #expect(await status("GET", "/v1/indexes", "") == 405)
        #expect(
            await status("POST", "/v1/gossip", "") == 404 && server.bodyLimit(method: "POST", target: "/v1/gossip") == 0
        )
    }
}
