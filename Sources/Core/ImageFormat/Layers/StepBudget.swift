/// Limits the time for merging layers, which a few bytes of an archive can make very long. A step is about as long as the
/// lookup of a short name. A value.
struct StepBudget {
    private static let bytesPerStep: Int = 32
    /// The bytes of a tree's memory limit that allow one step: 64 million steps by default.
    private static let sizePerStep: Int = 16

    private var left: Int
    private let refusal: String

    /// - Parameter refusal: the message of the error at the limit.
    init(forTreeOf maxSize: Int, _ refusal: String) {
        left = maxSize / Self.sizePerStep
        self.refusal = refusal
    }

    mutating func take(_ steps: Int) throws(LayerError) {
        left -= steps
        guard left >= 0 else { throw LayerError(.limitExceeded, refusal) }
    }

    mutating func take(reading bytes: Int) throws(LayerError) { try take(1 + bytes / Self.bytesPerStep) }

    mutating func take(copying xattrs: [FileTree.Xattr]) throws(LayerError) {
        for xattr in xattrs { try take(reading: xattr.name.count + xattr.value.count) }
    }
}
