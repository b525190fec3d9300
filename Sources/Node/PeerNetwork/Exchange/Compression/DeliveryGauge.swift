import ChunkCore

/// The rate at which this node's kernel has lately delivered responses to each peer. A value.
///
/// A client measures its link in wall time, so busy CPUs on either node make it look slow. The kernel measures from
/// acknowledgments, but only one connection's share of the link. Both err on the low side, so the higher one counts.
package struct DeliveryGauge: Sendable {
    /// What TCP_INFO says about one response, once it has been delivered.
    package struct Sample: Sendable {
        package let bytes: UInt64
        /// Bytes per second.
        package let rate: UInt64

        package init(bytes: UInt64, rate: UInt64) {
            self.bytes = bytes
            self.rate = rate
        }
    }

    /// A shorter response may pass within the burst of a traffic shaper.
    private static let minBytes: UInt64 = 256 << 10
    /// Single samples are wrong by a factor of a hundred in both directions, so the median of this many counts.
    private static let samples: Int = 8
    /// The most that busy CPUs explain. A larger difference is a slow link behind a proxy, which acknowledges at once.
    private static let maxCorrection: Int = 6
    /// Beyond this many peers, all are measured anew.
    private static let maxPeers: Int = 4096

    private var rates: [NodeName: [UInt64]] = [:]

    package init() {}

    package mutating func note(_ sample: Sample, to peer: NodeName) {
        guard sample.bytes >= Self.minBytes else { return }
        if rates.count >= Self.maxPeers, rates[peer] == nil { rates = [:] }
        rates[peer] = rates[peer, default: []].suffix(Self.samples - 1) + [sample.rate]
    }

    /// The offer with the link's real rate.
    package func corrected(_ offer: CompressionOffer, of peer: NodeName) -> CompressionOffer {
        guard let reported = offer.linkRate, let sorted = rates[peer]?.sorted() else { return offer }
        let median = Int(clamping: sorted[(sorted.count - 1) / 2])
        var corrected = offer
        corrected.linkRate = max(reported, min(median, reported * Self.maxCorrection))
        return corrected
    }
}
