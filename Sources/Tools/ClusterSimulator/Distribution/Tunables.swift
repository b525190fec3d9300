import FetchScheduling

/// A tunable of the choice of a source, and a value that removes its effect.
package struct Tunable: Sendable {
    package let name: String
    package let remove: @Sendable (inout FetchLimits, inout PeerSelector.Limits) -> Void

    init(_ name: String, _ remove: @escaping @Sendable (inout FetchLimits, inout PeerSelector.Limits) -> Void) {
        self.name = name
        self.remove = remove
    }

    /// Three situations: cold nodes; lying nodes in three zones; nodes that are killed, in three zones and with few
    /// connections.
    package static let situations: [@Sendable (inout DistributionOptions) -> Void] = [
        { _ in },
        {
            $0.liars = 0.2
            $0.zones = 3
        },
        {
            $0.crashes = $0.nodes / 10
            $0.zones = 3
            $0.descriptors = 1024
        },
    ]

    package static let all = [
        Tunable("none") { _, _ in },
        Tunable("rangeBytes") { f, _ in f.rangeBytes = 1 },
        Tunable("peerRangeBytes") { f, _ in f.peerRangeBytes = 1 },
        Tunable("minRangeBytes") { f, _ in f.minRangeBytes = 1 },
        Tunable("adapts") { f, _ in f.adapts = false },
        Tunable("supplierRanges") { f, _ in f.supplierRanges = 1000 },
        Tunable("maxRanges") { f, _ in f.maxRanges = 1000 },
        Tunable("joinBytes") { f, _ in f.joinBytes = .max },
        Tunable("demandRanges") { f, _ in f.demandRanges = 1000 },
        Tunable("speculativeRanges") { f, _ in f.speculativeRanges = 1000 },
        Tunable("peerRanges") { f, _ in f.peerRanges = 1000 },
        Tunable("copies") { f, _ in f.copies = 1000 },
        Tunable("hedgePercent") { f, _ in f.hedgePercent = 0 },
        Tunable("demandChunks") { f, _ in f.demandChunks = .max },
        Tunable("otherChunks") { f, _ in f.otherChunks = .max },
        Tunable("slowAfter") { f, _ in f.slowAfter = .seconds(3600) },
        Tunable("firstBackoff") { f, _ in f.firstBackoff = .seconds(3) },
        Tunable("attempts") { f, _ in f.attempts = .max },
        Tunable("peerTries") { f, _ in f.peerTries = .max },
        Tunable("candidates") { _, p in p.candidates = 1 },
        Tunable("fanOut") { _, p in p.fanOut = 1000 },
        Tunable("zoneFactor") { _, p in p.zoneFactor = 1 },
        Tunable("certain") { _, p in p.certain = 2 },
        Tunable("likely") { _, p in p.likely = 2 },
        Tunable("wary") { _, p in p.wary = .max },
        Tunable("guessedThroughput") { _, p in p.guessedThroughput = 5e9 },
        Tunable("minThroughput") { _, p in p.minThroughput = 0 },
        Tunable("firstBackOff") { _, p in p.firstBackOff = .zero },
        Tunable("stallBackOff") { _, p in p.stallBackOff = .zero },
        Tunable("maxBackOff") { _, p in p.maxBackOff = .seconds(1) },
        Tunable("maxQuarantine") { _, p in p.maxQuarantine = .seconds(1) },
        Tunable("minBusy") { _, p in p.minBusy = .milliseconds(1) },
        Tunable("maxBusy") { _, p in p.maxBusy = .seconds(3600) },
        Tunable("busyPatience") { _, p in p.busyPatience = .seconds(3600) },
        Tunable("passedFor") { _, p in p.passedFor = .zero },
        Tunable("wait") { _, p in p.wait = .seconds(3600) },
        Tunable("patience") { _, p in p.patience = .seconds(3600) },
        Tunable("minHedge") { _, p in p.minHedge = .zero },
        Tunable("maxHedge") { _, p in p.maxHedge = .seconds(3600) },
        Tunable("minFetchHedge") { _, p in p.minFetchHedge = .zero },
    ]
}
