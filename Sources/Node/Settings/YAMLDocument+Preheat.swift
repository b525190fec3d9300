import OCISpec
import RegistryClient
import Yams

/// The preheat list, whose items are references or sections.
extension YAMLDocument {
    static let preheatKey: String = "preheat.images"

    /// Parses the contents of `preheat.file`. An empty file is an error, since it may be in the middle of a write.
    static func preheatList(_ text: String, file: String) throws(SettingsError) -> [PreheatEntry] {
        let root: Node?
        do { root = try BoundedYAML.compose(text) } catch { throw YAMLSyntax.error(error, in: text, file: file) }
        guard let root else { throw SettingsError(.syntax, origin: file, "the file is empty; write [] for no images") }
        var document: YAMLDocument = try YAMLDocument("", file: file)
        return try document.preheatList(root, line: 1)
    }

    mutating func preheatList(_ node: Node, line: Int) throws(SettingsError) -> [PreheatEntry] {
        guard case .sequence(let items) = node else { throw wrong(line, "expected a list of images, or []") }
        guard items.count <= PreheatEntry.maxCount else {
            throw wrong(line, "expected at most \(PreheatEntry.maxCount) entries, found \(items.count)")
        }
        var list: [PreheatEntry] = []
        for item in items { list.append(try preheatEntry(item, line: item.mark?.line ?? line)) }
        return list
    }

    private mutating func preheatEntry(_ node: Node, line: Int) throws(SettingsError) -> PreheatEntry {
        guard case .mapping(let section) = node else { return PreheatEntry(image: try reference(node, line)) }
        let known: [String] = ["image", "nodeSelector", "zones", "retain"]
        var fields: [String: (value: Node, line: Int)] = [:]
        for (key, value) in try entries(of: section) {
            let (field, line): (String, Int) = try name(of: key, prefix: [Self.preheatKey])
            guard known.contains(field) else {
                throw wrong(
                    line, "unknown key \(OCISpecError.quote(field)); " + Suggestion.phrase(for: field, among: known))
            }
            fields[field] = (value, line)
        }
        guard let image = fields["image"] else { throw wrong(line, "the entry has no image") }
        var entry: PreheatEntry = PreheatEntry(image: try reference(image.value, image.line))
        if let field = fields["nodeSelector"] { entry.nodeSelector = try selector(field.value, field.line) }
        if let field = fields["zones"] { entry.zones = try zones(field.value, field.line) }
        if let field = fields["retain"] {
            let given: String = try text(of: field.value, Self.preheatKey + ".retain", line: field.line)
            guard let isRetained = SettingUnits.bool(given) else {
                throw wrong(field.line, "retain: expected true or false, found " + OCISpecError.quote(given))
            }
            entry.isRetained = isRetained
        }
        return entry
    }

    private func reference(_ node: Node, _ line: Int) throws(SettingsError) -> Reference {
        let given: String = try text(of: node, Self.preheatKey, line: line)
        do { return try Reference(given) } catch { throw wrong(line, error.message) }
    }

    private mutating func selector(_ node: Node, _ line: Int) throws(SettingsError) -> [String: String] {
        guard case .mapping(let section) = node, section.count <= PreheatEntry.maxConditions else {
            throw wrong(line, "nodeSelector: expected up to \(PreheatEntry.maxConditions) labels, such as {pool: gpu}")
        }
        var labels: [String: String] = [:]
        for (keyNode, valueNode) in try entries(of: section) {
            let (key, line): (String, Int) = try name(of: keyNode, prefix: [Self.preheatKey])
            let value: String = try text(of: valueNode, Self.preheatKey + ".nodeSelector", line: line)
            guard NodeLabels.isValid(key: key, value: value) else {
                throw wrong(
                    line, "nodeSelector: expected \(NodeLabels.form), found " + OCISpecError.quote("\(key): \(value)"))
            }
            labels[key] = value
        }
        return labels
    }

    private func zones(_ node: Node, _ line: Int) throws(SettingsError) -> [String] {
        guard case .sequence(let items) = node, items.count <= PreheatEntry.maxConditions else {
            throw wrong(line, "zones: expected a list of up to \(PreheatEntry.maxConditions) zones")
        }
        return try items.map { item throws(SettingsError) in try text(of: item, Self.preheatKey + ".zones", line: line)
        }
    }

    private func wrong(_ line: Int, _ message: String) -> SettingsError {
        SettingsError(.wrongValue, key: Self.preheatKey, origin: "\(file):\(line)", message)
    }
}
