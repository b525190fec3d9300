internal import NodePlan

/// What one pass of an adoption may copy itself, of the layers that have neither reflinks nor an advance copy.
struct CopyAllowance: Sendable {
    /// The kubelet or the agent may be waiting for the pass.
    static let maxBytes: Double = 512 * 1_048_576

    /// Whether neither advance copies nor a return to overlayfs follow for an image that is refused.
    let isLastChance: Bool
    let hasReflinks: Bool
    private var room: DiskBudget
    private var bytes: Double = 0

    init(room: DiskBudget, isLastChance: Bool, hasReflinks: Bool = false) {
        self.room = room
        self.isLastChance = isLastChance
        self.hasReflinks = hasReflinks
    }

    /// Grants all of these layers, or returns why it grants none.
    mutating func take(_ layers: [String: DiskBudget.Amount]) -> String? {
        let total: Double = layers.reduce(bytes) { $0 + $1.value.bytes }
        guard isLastChance || total <= Self.maxBytes else { return "chunkd's pod has yet to copy its layers" }
        if let reason: String = room.take(layers) { return reason }
        bytes = total
        return nil
    }
}
