import OCISpec
import TestSupport
import Testing

@testable import RegistryClient

@Suite struct BlobSpoolsTests {
    @Test func onlyACopyThatAWaitingReaderNeedsIgnoresMinFree() throws {
        let directory = try TemporaryDirectory()
        defer { withExtendedLifetime(directory) {} }
        let budget = SpaceBudget(directory: directory.path)
        let spools = BlobSpools(budget, maxSkipped: 100)
        let origin: HTTPURL.Origin = try HTTPURL("https://r.example/a").origin
        let key = RedirectCache.Key(
            endpoint: Endpoint(key: "r.example", origin: origin, prefix: "", isMirror: false), target: "x")
        func copy(_ size: UInt64, isAwaited: Bool) -> BlobSpool? {
            spools.begin(key, size: size, bypassedCaches: false, isAwaited: isAwaited)?.spool
        }
        copy(101, isAwaited: false)?.end(nil)
        #expect(spools.dropIdle(onlyOptional: true))
        budget.setMinFree(percent: 100)
        #expect(copy(100, isAwaited: true) == nil)
        #expect(copy(101, isAwaited: false) == nil)
        let required: BlobSpool = try #require(copy(101, isAwaited: true))
        required.end(nil)
        #expect(!spools.dropIdle(onlyOptional: true))
        #expect(!required.isRequired(now: .now + .seconds(120)))
    }

    @Test func aReaderGetsACopyWhileAStalledRegistryHasAll() throws {
        let directory = try TemporaryDirectory()
        defer { withExtendedLifetime(directory) {} }
        let spools = BlobSpools(SpaceBudget(directory: directory.path), maxSkipped: 100)
        func key(_ host: String, _ number: Int) throws -> BlobSpools.Key {
            let origin: HTTPURL.Origin = try HTTPURL("https://\(host)/a").origin
            return .init(
                endpoint: Endpoint(key: host, origin: origin, prefix: "", isMirror: false), target: "\(number)")
        }
        func copy(_ key: BlobSpools.Key) -> BlobSpool? {
            spools.begin(key, size: 101, bypassedCaches: false, isAwaited: true)?.spool
        }
        // Only a copy that has a connection is still being written.
        for number in 0..<256 {
            let spool: BlobSpool = try #require(copy(try key("stalled.example", number)))
            if number >= 128 { spool.end(nil) }
        }
        #expect(copy(try key("small.example", 0)) != nil)
        #expect(spools.find(try key("stalled.example", 0), for: 0..<1, bypassingCaches: false, isAwaited: true) != nil)
    }
}
