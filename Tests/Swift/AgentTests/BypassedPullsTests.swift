import ControlAPI
import LinuxSystem
import Telemetry
import TestSupport
import Testing

@testable import Agent

@Suite(.timeLimit(.minutes(1))) struct BypassedPullsTests {
    private let start: ContinuousClock.Instant = .now
    private let lastRequest = Monitor<ContinuousClock.Instant?>(nil)
    private let isSetUp = Monitor(true)
    private let pulls: BypassedPulls

    init() {
        pulls = BypassedPulls(
            start: start, lastRequest: { [lastRequest] in lastRequest.withLock { $0 } },
            isSetUp: { [isSetUp] in isSetUp.withLock { $0 } })
    }

    private func pull(at seconds: Int) { pulls.notePull(noticedAt: start + .seconds(seconds)) }
    private func request(at seconds: Int) { lastRequest.withLock { $0 = start + .seconds(seconds) } }

    @Test func pullsCountUntilTheMirrorIsUsed() {
        let registry = MetricsRegistry()
        BypassedPulls.declareMetric(in: registry, of: pulls)
        pull(at: 100)
        pull(at: 200)
        #expect(pulls.check?.status == .fail)
        #expect(pulls.check?.found == "the last 2 pulls of containerd bypassed the mirror")
        #expect(registry.exposition().contains("\nchunkd_mirror_bypassed_pulls 2\n"))
        request(at: 300)
        #expect(pulls.check == nil && registry.exposition().contains("\nchunkd_mirror_bypassed_pulls 0\n"))
        pull(at: 400)
        #expect(pulls.count == 1 && pulls.check?.status == .warn)
    }

    @Test(arguments: [99, 100, 160]) func aPullThatAskedTheMirrorDoesNotCount(requestedAt: Int) {
        request(at: requestedAt)
        pull(at: 100)
        #expect(pulls.check == nil)
    }

    @Test func aPullBeforeTheMirrorIsSetUpDoesNotCount() {
        pull(at: 1)
        isSetUp.withLock { $0 = false }
        pull(at: 100)
        #expect(pulls.check == nil)
    }

    @Test func onlyNewDownloadsOfConfigsArePulls() throws {
        let directory = try TemporaryDirectory()
        func begin(_ name: String, _ ref: String) throws {
            try Directory.create("\(directory.path)/\(name)", mode: 0o755)
            try Directory.replaceFile("\(directory.path)/\(name)/ref", Array(ref.utf8))
        }
        let digest: String = "sha256:" + String(repeating: "0", count: 64)
        try begin("earlier", "k8s.io/1/config-\(digest)")
        var ingest = try ContainerdIngest(directory: directory.path)
        let others: [String] = [
            "k8s.io/2/tar-blobs/sha256/00", "k8s.io/3/tar-a/config-1.json", "k8s.io/4/manifest-\(digest)",
            "k8s.io/5/layer-\(digest)", "moby/6/config-\(digest)", "k8s.io/7/\(digest)", "/",
        ]
        for (number, ref) in others.enumerated() { try begin("\(number)", ref) }
        try begin("pull", "")
        try ingest.waitForChange()
        #expect(try ingest.scan() == [])
        try begin("pull", "k8s.io/8/config-\(digest)")
        #expect(try ingest.scan(now: start) == [])
        #expect(try ingest.scan() == [])
        for name in try Directory.names(directory.path) { try Directory.removeFlat("\(directory.path)/\(name)") }
        try ingest.waitForChange()
        #expect(try ingest.scan() == [start])
        #expect(try ingest.scan() == [])
    }
}
