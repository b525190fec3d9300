internal import NodePlan

/// What one pass of an adoption may copy or clone itself, of the layers that have no advance copy.
struct CopyAllowance: Sendable {
    /// The kubelet or the agent may be waiting for the pass.
    static let maxBytes: Double = 512 * 1_048_576

    let method: LayerCopy.Method
    /// Whether no advance copy follows for an image that is refused.
    private let isLastChance: Bool
    private var room: DiskBudget
    private var bytes: Double = 0

    init(room: DiskBudget, method: LayerCopy.Method, isLastChance: Bool) {
        self.room = room
        self.method = method
        self.isLastChance = isLastChance
    }

    /// Grants all of the layers of these sizes, or returns why it grants none.
    /// - Parameter isEssential: whether chunkd's pod needs them.
    mutating func take(_ layers: [String: DiskBudget.Amount], isEssential: Bool = false) -> String? {
        if method == .clone {
            // A reflink takes an inode, and at most a block.
            return room.take(layers.mapValues { .init(bytes: $0.inodes * 4096, inodes: $0.inodes) }, usingMargin: true)
        }
        let total = layers.reduce(bytes) { $0 + $1.value.bytes }
        guard isLastChance || method == .copyBetweenMounts || total <= Self.maxBytes else {
            return "chunkd's pod has yet to copy its layers"
        }
        if let reason = room.take(layers, usingMargin: isEssential) { return reason }
        bytes = total
        return nil
    }
}
