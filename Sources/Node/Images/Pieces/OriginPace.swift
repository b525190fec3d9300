/// How long the mirror waits for a peer that is still fetching a piece. Pure value.
///
/// If the origin is the bottleneck, a second download only slows the first. So the delay counts against the peer only
/// once this node has found the origin faster.
enum OriginPace: Sendable {
    case unknown, fast, slow

    /// Half the usual time for peers.
    private static let slowPiece: Duration = .seconds(15)
    /// The peer's own limit for a piece from the origin.
    private static let longestPiece: Duration = .seconds(300)

    init(pieceTime: Duration) { self = pieceTime < Self.slowPiece ? .fast : .slow }

    /// Nil if the origin is asked first.
    func timeForPeers(usual: Duration, werePeersLate: Bool) -> Duration? {
        if self == .slow { return Self.longestPiece }
        if werePeersLate { return nil }
        return self == .fast ? usual : Self.longestPiece
    }
}
