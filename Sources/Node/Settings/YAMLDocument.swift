import RegistryClient
import Yams

/// A configuration file as checked keys: every key is known and every value has the right type. Lines are kept for
/// messages.
struct YAMLDocument {
    /// Limit of bytes of a configuration file.
    static let maxBytes = 1 << 20
    /// Limit of keys and values in one file. Ten thousand registries would be absurd, and it stops aliases that
    /// multiply.
    static let maxNodes = 10_000

    let file: String
    /// The text of each leaf, or the texts of a list, by dotted key.
    private(set) var values: [String: [String]] = [:]
    /// Lines of leaves and registry entries, by dotted key.
    private(set) var lines: [String: Int] = [:]
    /// Hosts under `registries`, sorted.
    private(set) var hosts: [String] = []
    /// The entries of `preheat.images`.
    private(set) var preheat: [PreheatEntry] = []
    /// Mistakes that earlier releases accepted.
    private(set) var warnings: [String] = []
    private var nodes = 0
    /// Limit of merge keys within merged sections.
    private static let maxMergeDepth: Int = 16

    /// Checks `text`, which came from `file`. An empty file is a document without keys.
    init(_ text: String, file: String) throws(SettingsError) {
        self.file = file
        let root: Node?
        do { root = try BoundedYAML.compose(text) } catch { throw YAMLSyntax.error(error, in: text, file: file) }
        guard let root, !Self.isNull(root) else { return }
        guard case .mapping(let top) = root else {
            throw SettingsError(.syntax, origin: file, "expected keys and values at the top level")
        }
        try walk(top, prefix: [])
        hosts.sort()
    }

    /// `file:line` of a key.
    func origin(of key: String) -> String { lines[key].map { "\(file):\($0)" } ?? file }

    private mutating func walk(_ mapping: Node.Mapping, prefix: [String]) throws(SettingsError) {
        for (keyNode, value) in try entries(of: mapping) {
            let (name, line) = try name(of: keyNode, prefix: prefix)
            let path = prefix + [name]
            let key = path.joined(separator: ".")
            // As in Compose files, such a key only holds anchors.
            if prefix.isEmpty, name.hasPrefix("x-") { continue }
            if path == ["registries"] {
                try walkRegistries(value, line: line)
            } else if key == Self.preheatKey {
                // Commenting out the last entry leaves the key without a value.
                let list: [PreheatEntry] = Self.isNull(value) ? [] : try preheatList(value, line: line)
                preheat += list
            } else if let setting = SettingsTable.all.first(where: { $0.key == key }) {
                // A key can occur twice: in its section, and with dots.
                let earlier: String? = values[key]?.first
                defer { if let earlier { repeated(setting, earlier: earlier, line: line) } }
                lines[key] = line
                if setting.isList, case .sequence(let items) = value {
                    values[key] = [
                        try items.map { item throws(SettingsError) in try text(of: item, key, line: line) }.joined(
                            separator: ",")
                    ]
                } else {
                    values[key] = [try text(of: value, key, line: line)]
                }
            } else if SettingsTable.all.contains(where: { $0.key.hasPrefix(key + ".") }) {
                if Self.isNull(value) { continue }
                guard case .mapping(let section) = value else {
                    throw SettingsError(
                        .wrongValue, key: key, origin: "\(file):\(line)", "expected a section with keys")
                }
                try walk(section, prefix: path)
            } else if let removed = RemovedSetting.all.first(where: { $0.key == key }) {
                throw removed.error(origin: "\(file):\(line)")
            } else {
                let known = SettingsTable.all.map(\.key) + ["registries"]
                // A section, or a key in one.
                let sections = Set(known.compactMap { $0.split(separator: ".").dropLast().first.map(String.init) })
                throw unknown(key, line: line, among: known + sections.sorted())
            }
        }
    }

    /// Both lists count, since dropping one could leave private images shared. Of two single values the later counts.
    private mutating func repeated(_ setting: Setting, earlier: String, line: Int) {
        if setting.isList { values[setting.key] = [([earlier] + (values[setting.key] ?? [])).joined(separator: ",")] }
        warnings.append(
            "\(setting.key): set twice; " + (setting.isList ? "both lists apply" : "\(file):\(line) applies"))
    }

    /// The entries of a section, with those of its merge key `<<` (yaml.org/type/merge.html): the section's own keys win
    /// over merged ones, and an earlier merged section over a later one.
    mutating func entries(
        of mapping: Node.Mapping, depth: Int = 0
    ) throws(SettingsError) -> [(key: Node, value: Node)] {
        var result: [(key: Node, value: Node)] = mapping.filter { $0.key.scalar?.string != "<<" }
        guard let merge = mapping.first(where: { $0.key.scalar?.string == "<<" }) else { return result }
        let origin: String = "\(file):\(merge.key.mark?.line ?? 0)"
        var names: Set<String?> = Set(result.map { $0.key.scalar?.string })
        for source in merge.value.sequence.map({ Array($0) }) ?? [merge.value] {
            guard case .mapping(let section) = source else {
                throw SettingsError(.syntax, origin: origin, "the merge key << expects a section or a list of sections")
            }
            nodes += 1 + section.count
            guard depth < Self.maxMergeDepth, nodes <= Self.maxNodes else {
                throw SettingsError(
                    .syntax, origin: origin,
                    "merge keys nest more than \(Self.maxMergeDepth) deep or give more than \(Self.maxNodes) keys")
            }
            result += try entries(of: section, depth: depth + 1).filter { names.insert($0.key.scalar?.string).inserted }
        }
        return result
    }

    private mutating func walkRegistries(_ value: Node, line: Int) throws(SettingsError) {
        if Self.isNull(value) { return }
        guard case .mapping(let registries) = value else {
            throw SettingsError(
                .wrongValue, key: "registries", origin: "\(file):\(line)", "expected hosts, each with its keys")
        }
        for (hostNode, entry) in try entries(of: registries) {
            let (host, line) = try name(of: hostNode, prefix: ["registries"])
            let key = "registries.\(host)"
            lines[key] = line
            guard RegistryHost.isValid(host) else {
                throw SettingsError(
                    .wrongValue, key: key, origin: "\(file):\(line)", "expected host or host:port, without a scheme")
            }
            hosts.append(host)
            if Self.isNull(entry) { continue }
            guard case .mapping(let fields) = entry else {
                throw SettingsError(.wrongValue, key: key, origin: "\(file):\(line)", "expected a section with keys")
            }
            try walkRegistry(fields, host: host)
        }
    }

    private mutating func walkRegistry(_ fields: Node.Mapping, host: String) throws(SettingsError) {
        let known = SettingsTable.registryKeys.map(\.key)
        for (fieldNode, value) in try entries(of: fields) {
            let (field, line) = try name(of: fieldNode, prefix: ["registries", host])
            let key = "registries.\(host).\(field)"
            guard known.contains(field) else {
                throw unknown(key, line: line, among: known.map { "registries.\(host).\($0)" })
            }
            lines[key] = line
            if field == "mirrors" || field == "tokenServers" {
                guard case .sequence(let items) = value, items.allSatisfy({ $0.scalar != nil }) else {
                    throw SettingsError(.wrongValue, key: key, origin: "\(file):\(line)", "expected a list of hosts")
                }
                values[key] = items.compactMap { $0.scalar?.string }
            } else {
                values[key] = [try text(of: value, key, line: line)]
            }
        }
    }

    func text(of value: Node, _ key: String, line: Int) throws(SettingsError) -> String {
        guard case .scalar(let scalar) = value, !Self.isNull(value) else {
            let found =
                if case .sequence = value { "a list" } else if case .mapping = value { "a section" } else { "none" }
            throw SettingsError(
                .wrongValue, key: key, origin: "\(file):\(line)", "expected one value, found \(found)")
        }
        return scalar.string
    }

    mutating func name(of node: Node, prefix: [String]) throws(SettingsError) -> (String, line: Int) {
        let line = node.mark?.line ?? 0
        nodes += 1
        guard nodes <= Self.maxNodes else {
            throw SettingsError(.syntax, origin: file, "more than \(Self.maxNodes) keys")
        }
        guard let name = node.scalar?.string, !name.isEmpty else {
            throw SettingsError(
                .syntax, key: prefix.joined(separator: "."), origin: "\(file):\(line)", "a key must be a word")
        }
        if let odd = name.unicodeScalars.first(where: { !$0.isASCII }) {
            throw SettingsError(
                .unknownKey, key: (prefix + [name]).joined(separator: "."), origin: "\(file):\(line)",
                "the key has the character U+\(String(odd.value, radix: 16, uppercase: true)), which may be invisible "
                    + "or look like a space or a quote; type the line again")
        }
        return (name, line)
    }

    private func unknown(_ key: String, line: Int, among known: [String]) -> SettingsError {
        SettingsError(
            .unknownKey, key: key, origin: "\(file):\(line)",
            "unknown key; \(Suggestion.phrase(for: key, among: known))")
    }

    private static func isNull(_ node: Node) -> Bool {
        guard case .scalar(let scalar) = node, scalar.style == .plain || scalar.style == .any else { return false }
        return ["", "~", "null"].contains(scalar.string)
    }
}

/// The host part of a reference, as in `registries` and `mirrors`.
enum RegistryHost {
    /// Letters, digits, `.`, `-`, with an optional port; or a bracketed IPv6 address. At most 255 bytes.
    static func isValid(_ text: String) -> Bool {
        var name = text[...]
        if let colon = text.lastIndex(of: ":"), !text.hasSuffix("]") {
            guard let port = Int(text[text.index(after: colon)...]), (1...65535).contains(port) else { return false }
            name = text[..<colon]
        }
        if name.hasPrefix("["), name.hasSuffix("]") { return name.dropFirst().dropLast().allSatisfy(isAddressPart) }
        let letters = name.utf8.allSatisfy { unit in
            (0x30...0x39).contains(unit) || (0x41...0x5A).contains(unit) || (0x61...0x7A).contains(unit)
                || unit == UInt8(ascii: "-") || unit == UInt8(ascii: ".")
        }
        return letters && !name.isEmpty && name.utf8.count <= 255 && !name.hasPrefix("-") && !name.hasPrefix(".")
    }

    private static func isAddressPart(_ character: Character) -> Bool { character.isHexDigit || character == ":" }
}
