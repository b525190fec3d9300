import LinuxSystem
import Synchronization
import TestSupport
import Testing

@testable import HTTPTransfer

@Suite("What is known of host names") struct NameTableTests {
    private func known(_ table: inout NameTable, _ name: String, at now: Duration) {
        equal(table.ask(name, now: now), .wait(old: []))
        equal(table.next(), name)
        table.end(name, .success(["192.0.2.1"]), now: now)
    }

    @Test("a fresh answer is used, an older one while it is looked up, a very old one after a moment")
    func ages() {
        var table = NameTable()
        known(&table, "a.example", at: .zero)
        var answer = table.ask("a.example", now: .seconds(29))
        equal(answer, .known(["192.0.2.1"]))
        equal(table.next(), nil)
        answer = table.ask("a.example", now: .seconds(31))
        equal(answer, .known(["192.0.2.1"]))
        equal(table.next(), "a.example")
        table.end("a.example", .success(["192.0.2.2"]), now: .seconds(31))
        answer = table.ask("a.example", now: .seconds(40))
        #expect(answer == .known(["192.0.2.2"]))
        answer = table.ask("a.example", now: .seconds(400))
        equal(answer, .wait(old: ["192.0.2.2"]))
        equal(table.next(), "a.example")
        // No transfer waits for a silent name server a second time.
        answer = table.ask("a.example", now: .seconds(402))
        equal(answer, .known(["192.0.2.2"]))
        equal(table.next(), nil)
    }

    @Test("a silent name server takes nothing away for a day; its word that a name is gone does")
    func failures() {
        var table = NameTable()
        known(&table, "a.example", at: .zero)
        for hour in 1...23 {
            let now = Duration.seconds(3600 * hour)
            _ = table.ask("a.example", now: now)
            if table.next() != nil { table.end("a.example", .failure(NameError("silence", isFinal: false)), now: now) }
            let answer = table.ask("a.example", now: now + .seconds(1))
            equal(answer, .known(["192.0.2.1"]))
            equal(table.next(), nil)
        }
        let late = table.ask("a.example", now: .seconds(86_401))
        equal(late, .wait(old: []))
        equal(table.next(), "a.example")
        table.end("a.example", .success(["192.0.2.3"]), now: .seconds(86_402))
        _ = table.ask("a.example", now: .seconds(86_440))
        equal(table.next(), "a.example")
        table.end("a.example", .failure(NameError("no such name", isFinal: true)), now: .seconds(86_440))
        let gone = table.ask("a.example", now: .seconds(86_441))
        #expect(gone == .wait(old: []))
    }

    @Test("addresses that cannot be connected to are looked up anew before they are used again")
    func requestRefresh() {
        var table = NameTable()
        known(&table, "a.example", at: .zero)
        table.requestRefresh("a.example", now: .milliseconds(10))
        var answer = table.ask("a.example", now: .milliseconds(20))
        #expect(answer == .known(["192.0.2.1"]), "that answer has just come")
        table.requestRefresh("a.example", now: .seconds(2))
        answer = table.ask("a.example", now: .seconds(2))
        equal(answer, .wait(old: ["192.0.2.1"]))
        equal(table.next(), "a.example")
    }

    @Test("one look-up for each name, few at once, and a bounded number of names")
    func bounds() {
        var table = NameTable()
        var running: [String] = []
        for _ in 0..<2 {
            for number in 0..<40 {
                _ = table.ask("\(number).example", now: .zero)
                if let next = table.next() { running.append(next) }
            }
        }
        #expect(running == (0..<NameTable.maxLookUps).map { "\($0).example" })
        table.end("0.example", .failure(NameError("silence", isFinal: false)), now: .seconds(1))
        equal(table.next(), "16.example")
        equal(table.next(), nil)
        var many = NameTable()
        for number in 0..<5000 { known(&many, "\(number).example", at: .seconds(number)) }
        #expect(many.count <= NameTable.maxNames)
    }

    @Test func aSilentDomainLeavesHalfOfTheLookUps() {
        var table = NameTable()
        var running: [String] = []
        for name in (0..<40).map({ "\($0).silent.example" }) + ["registry.small.example"] {
            _ = table.ask(name, now: .zero)
            if let next = table.next() { running.append(next) }
        }
        #expect(running == (0..<8).map { "\($0).silent.example" } + ["registry.small.example"])
        table.end("registry.small.example", .success(["192.0.2.1"]), now: .zero)
        equal(table.next(), nil)
        table.end("0.silent.example", .failure(NameError("silence", isFinal: false)), now: .seconds(30))
        equal(table.next(), "8.silent.example")
    }

    @Test("only names are looked up, those of proxies in place of what is behind them")
    func hosts() {
        func host(_ url: String, proxy: String? = nil) -> String? {
            HostName(of: TransferRequest(url: url, proxy: proxy)).map { "\($0.name):\($0.port)" }
        }
        #expect(host("https://Registry.example/v2/") == "registry.example:443")
        #expect(host("http://r.example:5000?x=a@b:1") == "r.example:5000")
        #expect(host("https://r.example/", proxy: "http://u:p%40@proxy.example:3128") == "proxy.example:3128")
        #expect(host("https://r.example/", proxy: "http://proxy.example") == "proxy.example:80")
        #expect(host("http://r.example/", proxy: "https://proxy.example") == "proxy.example:443")
        #expect(host("https://r.example/", proxy: "socks5://proxy.example") == "proxy.example:1080")
        for url in [
            "http://127.0.0.1:5000/", "http://[::1]:5000/x", "https://[fe80::1]/", "http://localhost/", "http://127.1/",
            "http://a.localhost:1/", "http://0x7f000001/", "http://r.example:x/", "nothing", "https:///x",
            "http://a,b.example/",
        ] {
            #expect(host(url) == nil, "\(url)")
        }
        #expect(HostName(of: TransferRequest(url: "https://node-1/", connectTo: "192.0.2.1:4710")) == nil)
        #expect(
            HostName(of: TransferRequest(url: "https://r.example/"))?.entry(["192.0.2.1", "2001:db8::1"])
                == "+r.example:443:192.0.2.1,[2001:db8::1]")
    }
}

/// Transfers by name, with a name server that says what a test wants.
@Suite("Transfers and name servers", .timeLimit(.minutes(2))) struct NameResolutionTests {
    let server: PythonServer

    init() throws { server = try OddServer.start() }

    func url(_ name: String, _ path: String) -> String { "http://\(name):\(server.port)\(path)" }

    /// A name server that is silent about `dead.example` until it is let go.
    final class Silent: Sendable {
        private let isOver = Monitor(false)
        let asked = Mutex<[String]>([])

        func resolver() -> NameResolver {
            NameResolver { name in
                self.asked.withLock { $0.append(name) }
                if name.hasPrefix("dead") {
                    _ = self.isOver.wait(until: .now.adding(milliseconds: 60_000)) { $0 ? true : nil }
                    return .failure(NameError("silence", isFinal: false))
                }
                return name == "none.example"
                    ? .failure(NameError("no such name", isFinal: true)) : .success(["127.0.0.1"])
            }
        }
        func end() { isOver.update { $0 = true } }
    }

    @Test("a name without an answer ends its own transfer in time, and delays no other")
    func silence() async throws {
        let names = Silent()
        defer { names.end() }
        let client = TransferClient(names: names.resolver())
        let (dead, good) = (url("dead.example", "/bytes/1"), url("good.example", "/bytes/100000"))
        @Sendable func failure(connect: Duration) async -> TransferError? {
            let request = TransferRequest(url: dead, timeouts: TransferTimeouts(connect: connect))
            do throws(TransferError) {
                _ = try await client.perform(request, sink: .collecting(limit: 10))
                return nil
            } catch { return error }
        }
        let start = ContinuousClock.now
        let waiting = Task { await failure(connect: .seconds(600)) }
        #expect(await Wait.eventually(.seconds(20)) { names.asked.withLock { !$0.isEmpty } })
        for _ in 0..<3 {
            let error = await failure(connect: .milliseconds(100))
            #expect(error?.code == .nameResolution && error?.message.contains("dead.example") == true)
            _ = try await client.perform(TransferRequest(url: good), sink: .collecting(limit: 100_000))
        }
        #expect(ContinuousClock.now - start < .seconds(15), "a transfer waited for the look-up or a default timeout")
        waiting.cancel()
        #expect(await waiting.value?.code == .cancelled, "the first transfer has ended before the others")
        #expect(names.asked.withLock { $0.filter { $0 == "dead.example" }.count } == 1, "one look-up for each name")
        await client.shutDown()
    }

    @Test("a transfer can be cancelled while its host is looked up")
    func cancelled() async throws {
        let names = Silent()
        defer { names.end() }
        let client = TransferClient(names: names.resolver())
        let request = TransferRequest(url: url("dead.example", "/"))
        let task = Task { () -> TransferError.Code? in
            do throws(TransferError) {
                _ = try await client.perform(request, sink: .collecting(limit: 10))
                return nil
            } catch { return error.code }
        }
        #expect(await Wait.eventually(.seconds(20)) { names.asked.withLock { !$0.isEmpty } })
        task.cancel()
        #expect(await task.value == .cancelled)
        await client.shutDown()
    }

    @Test("a name that stands for a forbidden address is refused before anything is sent")
    func forbidden() async throws {
        let names = Silent()
        let client = TransferClient(names: names.resolver())
        let request = TransferRequest(
            url: url("rebound.example", "/bytes/1"), addressPolicy: .only { !$0.hasPrefix("127.") })
        do throws(TransferError) {
            _ = try await client.perform(request, sink: .collecting(limit: 10))
            Issue.record("connected")
        } catch { #expect(error.code == .addressRefused) }
        #expect(!server.log.contains("REQUEST"))
        do throws(TransferError) {
            _ = try await client.perform(TransferRequest(url: url("none.example", "/")), sink: .collecting(limit: 10))
            Issue.record("connected")
        } catch { #expect(error.code == .nameResolution && error.message.contains("no such name")) }
        await client.shutDown()
    }

    @Test("through a proxy the proxy's name alone is looked up here")
    func proxy() async throws {
        let names = Silent()
        let client = TransferClient(names: names.resolver())
        let request = TransferRequest(
            url: "http://dead.example/bytes/3", proxy: "http://proxy.example:\(server.port)")
        _ = try await client.perform(request, sink: .collecting(limit: 10))
        #expect(names.asked.withLock { $0 } == ["proxy.example"])
        #expect(server.log.contains("REQUEST GET http://dead.example/bytes/3"))
        await client.shutDown()
    }

    @Test("a length that no file has is none", arguments: ["9223372036854775808", "18446744073709551615", "-1", "1e3"])
    func absurdLength(text: String) {
        #expect(ResponseHead(status: 200, headers: [("Content-Length", text)]).contentLength == nil)
        #expect(ResponseHead(status: 200, headers: [("Content-Length", "9223372036854775807")]).contentLength != nil)
    }
}
