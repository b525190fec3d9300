import ChunkCore

/// A TOML value that can be changed and written again.
package enum TOML: Equatable, Sendable {
    case string(String)
    /// A number, a boolean or a date, as it is written.
    case literal(String)
    case array([TOML])
    case table([String: TOML])

    /// The value below these keys. Setting one creates the tables above it.
    package subscript(path: [String]) -> TOML? {
        get { path.reduce(self) { $0?.entries[$1] } }
        set {
            guard let key = path.first else { return self = newValue ?? .table([:]) }
            var entries = entries
            if path.count == 1 {
                entries[key] = newValue
            } else if newValue != nil || entries[key] != nil {
                entries[key, default: .table([:])][Array(path.dropFirst())] = newValue
            }
            self = .table(entries)
        }
    }

    package var entries: [String: TOML] { if case .table(let entries) = self { entries } else { [:] } }
    package var items: [TOML] { if case .array(let items) = self { items } else { [] } }
    /// A string without its quotes, or a literal.
    package var scalar: String? {
        switch self {
        case .string(let text), .literal(let text): text
        case .array, .table: nil
        }
    }

    /// This table, with the values of another in place of its own.
    package func merging(_ other: TOML) -> TOML {
        guard case .table(let own) = self, case .table(let changes) = other else { return other }
        return .table(own.merging(changes) { $0.merging($1) })
    }

    /// A table as a document, with sorted keys.
    package var document: String { lines(below: []).map { $0 + "\n" }.joined() }

    private var sortedEntries: [(key: String, value: TOML)] { entries.sorted { $0.key < $1.key } }
    private var isTable: Bool { if case .table = self { true } else { false } }
    private var isTableArray: Bool { !items.isEmpty && items.allSatisfy(\.isTable) }

    private func lines(below path: [String]) -> [String] {
        var (values, tables) = ([String](), [String]())
        for (key, value) in sortedEntries {
            let path = path + [Self.key(key)]
            let name = path.joined(separator: ".")
            if value.isTable {
                tables += ["", "[\(name)]"] + value.lines(below: path)
            } else if value.isTableArray {
                for item in value.items { tables += ["", "[[\(name)]]"] + item.lines(below: path) }
            } else {
                values.append("\(Self.key(key)) = \(value.inline)")
            }
        }
        return values + tables
    }

    private var inline: String {
        switch self {
        case .string(let text): TOMLSyntax.quoted(text)
        case .literal(let text): text
        case .array(let items): "[\(items.map(\.inline).joined(separator: ", "))]"
        case .table: "{\(sortedEntries.map { "\(Self.key($0.key)) = \($0.value.inline)" }.joined(separator: ", "))}"
        }
    }

    private static func key(_ name: String) -> String {
        name.consists(ofLettersDigitsOr: "_-") ? name : TOMLSyntax.quoted(name)
    }
}
