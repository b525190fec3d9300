import OCISpec

/// An image to download and keep, and the nodes that do so: docs/use/prefetch.md.
package struct PreheatEntry: Equatable, Sendable {
    /// Limit of entries in one list.
    package static let maxCount: Int = 256
    /// Limit of labels, and of zones, in one entry.
    static let maxConditions: Int = 64

    package var image: Reference
    /// Labels that a node must all have.
    package var nodeSelector: [String: String] = [:]
    /// Zones of which a node must be in one. Empty for any.
    package var zones: [String] = []
    /// Whether the holders retain the image.
    package var isRetained: Bool = false

    package init(image: Reference) { self.image = image }

    /// A retained image is preheated only on nodes that the entry asks for explicitly.
    package var isOnlyRetained: Bool { isRetained && nodeSelector.isEmpty && zones.isEmpty }

    /// Whether the entry selects a node. Nil if that depends on an argument that is nil, which means unknown.
    package func selects(labels: [String: String]?, zone: String?) -> Bool? {
        let inZone: Bool? = zones.isEmpty ? true : zone.map { zones.contains($0) }
        let hasLabels: Bool? =
            nodeSelector.isEmpty ? true : labels.map { labels in nodeSelector.allSatisfy { labels[$0] == $1 } }
        if inZone == false || hasLabels == false { return false }
        return inZone == nil || hasLabels == nil ? nil : true
    }
}

/// Node labels, with the characters and lengths that Kubernetes allows.
package enum NodeLabels {
    static let form: String = "labels of letters, digits and - _ . (and / in a key)"

    static func isValid(key: String, value: String) -> Bool {
        (1...317).contains(key.utf8.count) && value.utf8.count <= 63 && !value.contains("/")
            && (key + value).allSatisfy { $0.isASCII && ($0.isLetter || $0.isNumber || "-_./".contains($0)) }
    }

    /// Parses `KEY=VALUE` pairs that are separated by commas or white space. Nil if one is invalid.
    package static func parse(_ text: String) -> [String: String]? {
        var labels: [String: String] = [:]
        for pair in text.split(whereSeparator: { $0 == "," || $0.isWhitespace }) {
            let parts: [String] = pair.split(separator: "=", omittingEmptySubsequences: false).map(String.init)
            guard parts.count == 2, isValid(key: parts[0], value: parts[1]) else { return nil }
            labels[parts[0]] = parts[1]
        }
        return labels
    }
}
