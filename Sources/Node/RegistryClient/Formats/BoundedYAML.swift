import ChunkCore
import Yams

/// Parses YAML in a time that aliases cannot multiply.
///
/// Yams hashes every key with its aliases expanded, so a key of 500 bytes can take hours. A first pass, in which aliases
/// are plain words, refuses keys that are collections.
package enum BoundedYAML {
    /// Stands for `*` in the first pass.
    private static let marker: String = "chunkd-alias-"

    /// Throws a `YamlError`.
    package static func compose(_ text: String) throws -> Node? {
        if text.utf8.contains(UInt8(ascii: "&")) {
            let pieces = text.utf8.split(separator: UInt8(ascii: "*"), omittingEmptySubsequences: false)
            let replaced = Array(pieces.joined(separator: marker.utf8))
            let parser = try Parser(yaml: String(decoding: replaced, as: UTF8.self))
            // The parser owns the nodes' anchors.
            defer { withExtendedLifetime(parser) {} }
            var collections: Set<String> = []
            if let root = try parser.singleRoot() { try check(root, isKey: false, &collections) }
        }
        return try Yams.compose(yaml: text)
    }

    /// - Parameter collections: the anchors of the lists and sections so far.
    private static func check(_ node: Node, isKey: Bool, _ collections: inout Set<String>) throws {
        func error(_ problem: String) -> YamlError {
            node.mark.map { .composer(context: nil, problem: problem, $0, yaml: "") }
                ?? .reader(problem: problem, offset: nil, value: -1, yaml: "")
        }
        var isCollection: Bool = true
        switch node {
        case .mapping(let section):
            if let anchor = section.anchor { collections.insert(anchor.rawValue) }
            for (key, value) in section {
                try check(key, isKey: true, &collections)
                try check(value, isKey: false, &collections)
            }
        case .sequence(let items):
            if let anchor = items.anchor { collections.insert(anchor.rawValue) }
            for item in items { try check(item, isKey: false, &collections) }
        case .scalar(let scalar) where scalar.style == .plain && scalar.string.utf8.starts(with: marker.utf8):
            let name = scalar.string.utf8.dropFirst(marker.utf8.count)
            // The second pass would read further characters as other tokens, which this one has not checked.
            guard name.allSatisfy({ $0.isAlphanumeric || "_-".utf8.contains($0) }) else {
                throw error("found a malformed alias")
            }
            isCollection = collections.contains(String(decoding: name, as: UTF8.self))
        default: isCollection = false
        }
        if isKey, isCollection { throw error("found a list or a section as a key") }
    }
}
