import Gossip

/// A report that is accepted is merged too, twice, so that its sums may overflow.
@Sendable func fuzzNodeReport(_ bytes: [UInt8]) {
    guard let report = try? NodeReport(decoding: bytes) else { return }
    require((try? NodeReport(decoding: report.encoded())) == report, "writing and reading changes the report")
    var tally = ClusterTally(unixSeconds: 1000)
    for name in ["a", "b"] { tally.add(report, name: name, zone: "", version: "") }
    require(tally.images.values.allSatisfy { $0.suppliers.count == 2 }, "a node does not hold an image exactly once")
}
