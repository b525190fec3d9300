import Cluster

/// How long the mirror waits for a peer that is still fetching a piece. Pure value.
///
/// If the origin is the bottleneck, a second download only slows the first. So peers get more than the usual time, but
/// only once this node has itself found the origin slow.
struct OriginPace: Sendable {
    /// The peer's own limit for a piece from the origin.
    static let longestWait: Duration = .seconds(300)
    /// A probe of the origin ends before the usual time for peers does.
    static let probeDelay: Duration = .seconds(20)
    static let probeTimeout: Duration = .seconds(7)
    static let probeBytes: UInt64 = 128 << 10
    /// The time of a faster probe may be mostly latency.
    private static let slowProbe: Duration = .milliseconds(900)
    /// Half the usual time for peers.
    private static let slowPiece: Duration = .seconds(15)

    /// Whether the origin has sent this node a whole piece.
    private(set) var hasPiece: Bool = false
    private var pieceTime: Duration = .zero
    private var isProbed: Bool = false

    var isSlow: Bool { pieceTime > Self.slowPiece }

    func timeForPeers(usual: Duration) -> Duration { max(usual, min(pieceTime * 2, Self.longestWait)) }

    mutating func notePiece(took time: Duration) {
        hasPiece = true
        pieceTime = time
    }

    /// True at most once, since probes add to the origin's load.
    mutating func beginProbe() -> Bool {
        guard !isSlow, !isProbed else { return false }
        isProbed = true
        return true
    }

    mutating func noteProbe(took time: Duration) {
        if time >= Self.slowProbe { pieceTime = time * Int(LayerPieces.size / Self.probeBytes) }
    }
}
