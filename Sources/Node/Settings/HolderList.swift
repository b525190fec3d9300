import ChunkCore

/// The value of `cluster.holders`. Any member can declare a budget, but its name is in its certificate.
package struct HolderList: Equatable, Sendable {
    private var patterns: [String] = []

    package init() {}

    /// Nil unless each item is a node's name, or the beginning of one and `*`.
    package init?(_ text: String) {
        patterns = text.split { $0 == "," || $0 == " " }.map(String.init)
        guard patterns.allSatisfy({ NodeName($0.hasSuffix("*") ? String($0.dropLast()) + "a" : $0) != nil }) else {
            return nil
        }
    }

    package var allowsPrivateImages: Bool { !patterns.isEmpty }

    /// Whether a node with a budget counts as a holder.
    package func admits(_ node: NodeName) -> Bool {
        patterns.isEmpty
            || patterns.contains { $0.hasSuffix("*") ? node.text.starts(with: $0.dropLast()) : node.text == $0 }
    }
}
