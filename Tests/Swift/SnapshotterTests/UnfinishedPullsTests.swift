import ChunkCore
import Integrity
@testable import Snapshotter
import Testing

@Suite("Pulls that containerd gives up")
struct UnfinishedPullsTests {
    private typealias Cleanup = UnfinishedPulls.Cleanup

    private static func key(lease: String?, image: UInt8 = 1) -> UnfinishedPulls.Key {
        UnfinishedPulls.Key(
            caller: ContainerdCaller(process: 1, namespace: "k8s.io", lease: lease), manifest: SHA256.hash([image]))
    }

    private let first = key(lease: "first")
    private var pulls = UnfinishedPulls()

    private mutating func begin(_ key: UnfinishedPulls.Key, isLast: Bool = false) {
        pulls.notePrepare(key, layer: "layer", isLastLayer: isLast, now: .zero)
        pulls.beginAttempt(key)
    }

    private mutating func prepare(
        _ key: UnfinishedPulls.Key, _ outcome: UnfinishedPulls.Outcome, isLast: Bool = false, isNew: Bool = true
    ) {
        begin(key, isLast: isLast)
        pulls.endAttempt(key, layer: "layer", isNew: isNew, outcome, now: .zero)
    }

    private mutating func cleanups(after seconds: Int, hasLease: Bool?) -> [Cleanup] {
        pulls.abandon(at: .seconds(seconds)) { _ in hasLease }
    }

    @Test("a pull ends with its lease, and so does a layer that containerd has not seen", arguments: [false, true])
    mutating func lease(isListed: Bool) {
        prepare(first, .provided)
        if isListed { pulls.noteListed("layer") }
        #expect(cleanups(after: 100, hasLease: true) == [])
        let expected = Cleanup(key: first, orphan: isListed ? nil : "layer", endsPull: true)
        #expect(cleanups(after: 101, hasLease: false) == [expected])
        #expect(pulls.isEmpty)
    }

    @Test("a pull without a lease ends after a pause")
    mutating func withoutLease() {
        prepare(Self.key(lease: nil), .provided)
        #expect(cleanups(after: 29, hasLease: nil) == [])
        #expect(cleanups(after: 30, hasLease: nil).map(\.endsPull) == [true])
    }

    @Test("a canceled pull is ended for as long as chunkd may still open it")
    mutating func canceled() {
        prepare(first, .canceled)
        #expect(cleanups(after: 0, hasLease: true) == [])
        #expect(cleanups(after: 1, hasLease: true) == [Cleanup(key: first, orphan: "layer", endsPull: true)])
        #expect(cleanups(after: 30, hasLease: true) == [Cleanup(key: first, orphan: nil, endsPull: true)])
        #expect(pulls.isEmpty)
    }

    @Test("a retry keeps the image and the layer")
    mutating func retry() {
        prepare(first, .canceled)
        begin(Self.key(lease: "second"))
        #expect(cleanups(after: 2, hasLease: nil) == [])
        pulls.noteListed("layer")
        #expect(cleanups(after: 3, hasLease: nil) == [Cleanup(key: first, orphan: nil, endsPull: false)])
    }

    @Test("a pull that is finished, failed or left to containerd needs nothing")
    mutating func finished() {
        prepare(first, .provided, isLast: true)
        pulls.noteListed("layer")
        prepare(Self.key(lease: "second", image: 2), .other, isNew: false)
        #expect(pulls.isEmpty)
    }

    @Test("a running attempt is never abandoned, and a pull that keeps its lease is left to chunkgate")
    mutating func limits() {
        begin(first)
        #expect(cleanups(after: 1000, hasLease: false) == [] && !pulls.isEmpty)
        pulls.endAttempt(first, layer: "layer", isNew: true, .provided, now: .seconds(1000))
        #expect(cleanups(after: 1300, hasLease: true) == [] && pulls.isEmpty)
    }
}
