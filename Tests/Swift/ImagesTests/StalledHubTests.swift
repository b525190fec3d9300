import Concurrency
import HTTPTransfer
import LinuxSystem
import OCISpec
import TestSupport
import Testing

@testable import RegistryClient

/// The pools of the Hub service, each with a stalled repository and a small one: docs/internals/scheduler.md,
/// "Fairness".
@Suite(.timeLimit(.minutes(2))) struct StalledHubTests {
    @discardableResult
    private func control(_ hub: PythonServer, _ route: String, _ json: String? = nil) async throws -> String {
        let url: String = "http://\(hub.host)/_control/\(route)"
        let request =
            json.map { TransferRequest(.post, url: url, body: .bytes(Array($0.utf8))) }
            ?? TransferRequest(.get, url: url)
        let sink = TransferSink(head: { _ in .collect(limit: 1 << 20, truncating: false) }, body: { _ in .stop })
        return String(decoding: try await TransferClient().perform(request, sink: sink).body, as: UTF8.self)
    }

    private func grant(_ path: String, _ relay: HubRelay) async throws -> HubGrant {
        guard case .granted(let grant) = try await relay.authorize(path, link: nil, isHead: true) else {
            throw FixtureError("the stand-in has refused \(path)")
        }
        return grant
    }

    @Test func filesAndRangesAreRelayedWhileThoseOfAnotherRepositoryStall() async throws {
        let directory = try TemporaryDirectory()
        let hub: PythonServer = try PythonServer.start(module: "hub")
        defer { hub.stop() }
        let slowFiles: [String] = (0..<8).map { "slow\($0).json" }
        for name in slowFiles + ["slow.bin"] {
            try directory.write("slow/\(name)", name + String(repeating: " ", count: 1 << 20))
        }
        for name in ["small.json", "small.bin"] { try directory.write("small/\(name)", name) }
        for name in ["slow", "small"] {
            let commit = #"{"repository":"o/\#(name)","directory":"\#(directory.path)/\#(name)","ref":"main"}"#
            try await control(hub, "commit", commit)
        }
        try await control(hub, "options", #"{"hold_from":0}"#)
        var configuration = RegistryConfiguration()
        configuration.hub.endpoint = "http://" + hub.host
        let client = RegistryClient(configuration: configuration)
        let slow = HubRelay(client, for: try Reference("hf://o/slow"), token: nil)
        let small = HubRelay(client, for: try Reference("hf://o/small"), token: nil)
        var files: [HubGrant] = []
        for name in slowFiles { files.append(try await grant(name, slow)) }
        let large: HubGrant = try await grant("slow.bin", slow)
        func begun() async throws -> Int { try await control(hub, "log").split(separator: #""file": "slow"#).count }
        let before: Int = try await begun()
        try await withThrowingTaskGroup(of: Void.self) { group in
            for file in files { group.addTask { _ = try await slow.smallFile(file) } }
            try #require(try await Wait.eventually(.seconds(20)) { try await begun() >= before + 4 })
            for _ in 0..<32 { group.addTask { try await slow.stream(0..<large.file.size, of: large) { _ in } } }
            try #require(try await Wait.eventually(.seconds(20)) { try await begun() >= before + 8 })
            let (json, bin) = (try await grant("small.json", small), try await grant("small.bin", small))
            let received = Monitor<[UInt8]>([])
            try await withTimeout(.seconds(20)) {
                try await small.stream(0..<5, of: bin) { bytes in received.withLock { $0 += bytes } }
                let rest: [UInt8] = try await small.bytes(5..<9, of: bin) + small.smallFile(json)
                received.withLock { $0 += rest }
            }
            #expect(received.withLock { $0 } == Array("small.binsmall.json".utf8))
            group.cancelAll()
        }
        await client.shutDown()
    }
}
