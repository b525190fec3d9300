/// A client's consent to compressed chunks, and what the server needs to know to decide. Value type.
package struct CompressionOffer: Sendable, Equatable {
    /// The most that ten digits can say.
    private static let maxLinkRate: Int = 9_999_999_999
    /// Limit of the encodings in `Chunkd-Accept` that are looked at.
    private static let maxEncodings: Int = 8
    /// Below this, the bytes that a delta saves take longer than making it does, at about 80 MB/s.
    private static let deltaLinkRate: Int = 30_000_000
    private static let encoding: String = "zstd"

    /// Bytes per second that the client has measured from this server; nil before it has.
    package internal(set) var linkRate: Int?
    /// Whether fewer bytes matter more than time.
    package let isMetered: Bool

    /// Clouds bill the traffic between zones, but a blocked reader of the client comes first.
    package init(linkRate: Int?, isOtherZone: Bool, isReaderBlocked: Bool) {
        self.linkRate = linkRate.map { min(max($0, 1), Self.maxLinkRate) }
        isMetered = isOtherZone && !isReaderBlocked
    }

    /// Nil unless the request accepts zstd. The fields are optional, so a malformed one counts as none.
    init?(header: (String) -> String?) {
        let accepted = header(PeerProtocol.acceptField.lowercased())?.split { $0 == "," || $0 == " " } ?? []
        guard accepted.prefix(Self.maxEncodings).contains(where: { $0 == Self.encoding }) else { return nil }
        linkRate = header(PeerProtocol.linkRateField.lowercased()).flatMap { decimal($0) }.map { max($0, 1) }
        isMetered = header(PeerProtocol.meteredField.lowercased()) == "1"
    }

    /// Whether a server may find a delta worth its time. Otherwise the client need not look for bases.
    package func invitesDeltas(for rank: PeerRank) -> Bool {
        rank == .background || isMetered || linkRate ?? .max < Self.deltaLinkRate
    }

    var headers: [(name: String, value: String)] {
        var fields: [(name: String, value: String)] = [(PeerProtocol.acceptField, Self.encoding)]
        if let linkRate { fields.append((PeerProtocol.linkRateField, String(linkRate))) }
        if isMetered { fields.append((PeerProtocol.meteredField, "1")) }
        return fields
    }
}
