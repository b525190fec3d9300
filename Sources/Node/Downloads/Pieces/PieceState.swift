/// Where a piece of a download is.
enum PieceState: CaseIterable, Sendable {
    case missing
    /// It is being fetched, and may be waiting for a peer.
    case atPeers
    /// It is being downloaded from the origin, and so waits for no peer.
    case atOrigin
    /// It is in memory until this node takes it.
    case buffered
    /// It is in a file.
    case stored

    /// `PieceTable` refuses every other change. A model's draft can store a piece in any state.
    private var successors: [PieceState] {
        switch self {
        case .missing: [.atPeers, .stored]
        case .atPeers: [.atOrigin, .buffered, .stored, .missing]
        case .atOrigin: [.atPeers, .buffered, .stored, .missing]
        case .buffered: [.stored, .missing]
        case .stored: [.stored, .missing]
        }
    }

    var isFetching: Bool { self == .atPeers || self == .atOrigin }

    func mayBecome(_ next: PieceState) -> Bool { successors.contains(next) }
}
