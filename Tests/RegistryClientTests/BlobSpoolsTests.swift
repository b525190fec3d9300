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
}
