import ChunkCore
import OCISpec

/// One row of the table of settings: the single place that knows a setting's key, form, default and meaning.
package struct Setting: Sendable {
    /// camelCase, sections joined by dots: `quota.highWater`.
    package let key: String
    /// The form of a value, such as `size`.
    package private(set) var form: String
    package let defaultText: String
    package let doc: String
    /// The name in the environment, if it does not follow from the key. Settings of chunkgate have the names that
    /// chunkgate reads.
    var environmentPath: [String]?
    /// Whether a reload applies a change. Otherwise the program must be restarted.
    var isReloaded = false
    /// Whether only the Helm chart sets it. The reference and the example configuration leave it out.
    package private(set) var isSetByChart: Bool = false
    /// Whether this setting has the same value in both arguments.
    let isSame: @Sendable (AgentSettings, AgentSettings) -> Bool
    /// Parses a text and stores the value. If the text is not valid, returns the form that was expected.
    let assign: @Sendable (_ text: String, _ into: inout AgentSettings) -> String?

    /// `CHUNKD_QUOTA_HIGH_WATER` for `quota.highWater`.
    package var environmentName: String {
        "CHUNKD_" + Self.words(environmentPath ?? path).joined(separator: "_").uppercased()
    }
    /// `["quota", "highWater"]`.
    var path: [String] { key.split(separator: ".").map(String.init) }

    /// Returns this setting with another name in the environment.
    func inEnvironment(as name: String) -> Setting {
        var copy = self
        copy.environmentPath = [name]
        return copy
    }

    /// Whether the setting has several values: with commas between them, or as a list in YAML.
    var isList: Bool { form == Self.listForm }
    private static let listForm = "list"

    /// Returns this setting as one that has several values.
    func asList() -> Setting {
        var copy = self
        copy.form = Self.listForm
        return copy
    }

    /// Returns this setting as one that a reload applies.
    func reloaded() -> Setting {
        var copy = self
        copy.isReloaded = true
        return copy
    }

    /// Returns this setting as one that only the Helm chart sets.
    func setByChart() -> Setting {
        var copy = self
        copy.isSetByChart = true
        return copy
    }

    private static func words(_ path: [String]) -> [String] { path.flatMap(splitCamelCase) }

    private static func splitCamelCase(_ name: String) -> [String] {
        var words = [""]
        var afterLower = false
        for character in name {
            if character.isUppercase, afterLower { words.append("") }
            words[words.count - 1].append(character)
            afterLower = character.isLowercase
        }
        return words
    }
}

// MARK: - Kinds of values

extension Setting {
    typealias Field<Value> = WritableKeyPath<AgentSettings, Value> & Sendable

    private static func same<Value: Equatable & Sendable>(
        _ field: any Field<Value>
    ) -> @Sendable (AgentSettings, AgentSettings) -> Bool {
        { $0[keyPath: field] == $1[keyPath: field] }
    }

    /// An absolute path. It may be empty only if the default is empty.
    static func path(_ key: String, _ field: any Field<String>, _ fallback: String, _ doc: String) -> Setting {
        Setting(key: key, form: "path", defaultText: fallback, doc: doc, isSame: same(field)) { text, settings in
            guard text.hasPrefix("/") || (text.isEmpty && fallback.isEmpty), !text.utf8.contains(0) else {
                return "an absolute path"
            }
            settings[keyPath: field] = text.count > 1 && text.hasSuffix("/") ? String(text.dropLast()) : text
            return nil
        }
    }

    /// A user or group name, as useradd(8) allows it.
    static func name(_ key: String, _ field: any Field<String>, _ fallback: String, _ doc: String) -> Setting {
        Setting(key: key, form: "name", defaultText: fallback, doc: doc, isSame: same(field)) { text, settings in
            let allowed = text.utf8.allSatisfy { $0.isAlphanumeric || "_-.".utf8.contains($0) }
            guard allowed, (1...32).contains(text.utf8.count), !text.hasPrefix("-") else { return "a user name" }
            settings[keyPath: field] = text
            return nil
        }
    }

    /// A SPIFFE trust domain (SPIFFE-ID, section 2.1).
    static func trustDomain(
        _ key: String, _ field: any Field<String>, _ fallback: String, _ doc: String
    ) -> Setting {
        Setting(key: key, form: "trust domain", defaultText: fallback, doc: doc, isSame: same(field)) {
            text, settings in
            let allowed = text.utf8.allSatisfy { $0.isLowerAlphanumeric || "_-.".utf8.contains($0) }
            guard allowed, (1...255).contains(text.utf8.count) else { return "a trust domain, of a-z 0-9 . - _" }
            settings[keyPath: field] = text
            return nil
        }
    }

    /// Any text of one line; empty by default.
    static func text(_ key: String, _ field: any Field<String>, _ doc: String) -> Setting {
        Setting(key: key, form: "text", defaultText: "", doc: doc, isSame: same(field)) { text, settings in
            guard text.utf8.count <= 4096, text.utf8.allSatisfy({ $0 >= 0x20 && $0 != 0x7F }) else {
                return "one line of text"
            }
            settings[keyPath: field] = text
            return nil
        }
    }

    /// The URL of a Hub; empty by default.
    static func hubEndpoint(_ key: String, _ field: any Field<String>, _ doc: String) -> Setting {
        Setting(key: key, form: "URL", defaultText: "", doc: doc, isSame: same(field)) { text, settings in
            guard text.isEmpty || HubEndpoint(text) != nil else { return HubEndpoint.form }
            settings[keyPath: field] = text
            return nil
        }
    }

    static func bucketEndpoints(_ key: String, _ field: any Field<[BucketEndpoint]>, _ doc: String) -> Setting {
        Setting(key: key, form: listForm, defaultText: BucketEndpoint.aws, doc: doc, isSame: same(field)) {
            text, settings in
            let words: [Substring] = text.split { $0 == "," || $0 == " " }
            settings[keyPath: field] = words.compactMap { BucketEndpoint(String($0)) }
            return settings[keyPath: field].count == words.count ? nil : "a list of " + BucketEndpoint.form
        }
    }

    /// The URL of a proxy; empty by default.
    static func proxy(_ key: String, _ field: any Field<String>, _ doc: String) -> Setting {
        Setting(key: key, form: "URL", defaultText: "", doc: doc, isSame: same(field)) { text, settings in
            let fine = (text.hasPrefix("http://") || text.hasPrefix("https://")) && text.utf8.allSatisfy { $0 > 0x20 }
            guard fine || text.isEmpty else { return "a URL such as http://proxy.example:3128" }
            settings[keyPath: field] = text
            return nil
        }
    }

    static func size(
        _ key: String, _ field: any Field<UInt64>, _ fallback: String, _ range: ClosedRange<UInt64>, _ doc: String
    ) -> Setting {
        Setting(key: key, form: "size", defaultText: fallback, doc: doc, isSame: same(field)) { text, settings in
            guard let value = SettingUnits.size(text) else {
                return SettingUnits.sizeForm + SettingUnits.advice(forSize: text)
            }
            guard range.contains(value) else {
                return
                    "a size from \(SettingUnits.text(size: range.lowerBound)) to \(SettingUnits.text(size: range.upperBound))"
            }
            settings[keyPath: field] = value
            return nil
        }
    }

    static func rate(
        _ key: String, _ field: any Field<UInt64?>, _ fallback: String, _ doc: String, atLeast least: UInt64 = 1
    ) -> Setting {
        Setting(key: key, form: "rate", defaultText: fallback, doc: doc, isSame: same(field)) { text, settings in
            guard let value = SettingUnits.rate(text) else {
                return SettingUnits.rateForm + SettingUnits.advice(forRate: text)
            }
            guard value ?? least >= least else { return "at least \(SettingUnits.text(size: least))/s, or unlimited" }
            settings[keyPath: field] = value
            return nil
        }
    }

    static func duration(
        _ key: String, _ field: any Field<Duration>, _ fallback: String, _ range: ClosedRange<Duration>, _ doc: String
    ) -> Setting {
        Setting(key: key, form: "duration", defaultText: fallback, doc: doc, isSame: same(field)) { text, settings in
            guard let value = SettingUnits.duration(text) else { return SettingUnits.durationForm }
            guard range.contains(value) else { return "a duration from \(range.lowerBound) to \(range.upperBound)" }
            settings[keyPath: field] = value
            return nil
        }
    }

    static func number(
        _ key: String, _ field: any Field<Int>, _ fallback: Int, _ range: ClosedRange<Int>, _ doc: String
    ) -> Setting {
        Setting(key: key, form: "number", defaultText: String(fallback), doc: doc, isSame: same(field)) {
            text, settings in
            guard let value = Int(text), range.contains(value) else {
                return "an integer from \(range.lowerBound) to \(range.upperBound)"
            }
            settings[keyPath: field] = value
            return nil
        }
    }

    /// A whole number of percent, with or without the sign.
    static func percentage(
        _ key: String, _ field: any Field<Int>, _ fallback: Int, _ range: ClosedRange<Int>, _ doc: String
    ) -> Setting {
        let plain: Setting = number(key, field, fallback, range, doc)
        return Setting(key: key, form: plain.form, defaultText: plain.defaultText, doc: doc, isSame: plain.isSame) {
            text, settings in plain.assign(text.hasSuffix("%") ? String(text.dropLast()) : text, &settings)
        }
    }

    static func bool(_ key: String, _ field: any Field<Bool>, _ fallback: Bool, _ doc: String) -> Setting {
        Setting(key: key, form: "true, false", defaultText: String(fallback), doc: doc, isSame: same(field)) {
            text, settings in
            guard let value = SettingUnits.bool(text) else { return "true or false" }
            settings[keyPath: field] = value
            return nil
        }
    }

    static func choice<Value: RawRepresentable & CaseIterable & Equatable & Sendable>(
        _ key: String, _ field: any Field<Value>, _ fallback: Value, _ doc: String
    ) -> Setting where Value.RawValue == String {
        let form = Value.allCases.map(\.rawValue).joined(separator: ", ")
        return Setting(key: key, form: form, defaultText: fallback.rawValue, doc: doc, isSame: same(field)) {
            text, settings in
            // Go's loggers write `WARN` for the level `warning`.
            let word: String = text.lowercased()
            guard let value = Value(rawValue: word == "warn" ? "warning" : word) else { return "one of \(form)" }
            settings[keyPath: field] = value
            return nil
        }
    }

    /// As in Go, `:4711` means all addresses of this machine.
    private static func address(_ text: String) -> AgentSettings.ListenAddress? {
        AgentSettings.ListenAddress(text.hasPrefix(":") ? "0.0.0.0" + text : text)
    }

    static func listen(
        _ key: String, _ field: any Field<AgentSettings.ListenAddress>, _ fallback: String, _ doc: String
    ) -> Setting {
        Setting(key: key, form: "host:port", defaultText: fallback, doc: doc, isSame: same(field)) { text, settings in
            guard let value = address(text) else { return "host:port or [v6]:port" }
            settings[keyPath: field] = value
            return nil
        }
    }

    /// An address that only processes of this machine can reach.
    static func loopback(
        _ key: String, _ field: any Field<AgentSettings.ListenAddress>, _ fallback: String, _ doc: String
    ) -> Setting {
        Setting(key: key, form: "host:port", defaultText: fallback, doc: doc, isSame: same(field)) { text, settings in
            guard let value = AgentSettings.ListenAddress(text), IPAddress(value.host)?.scope == .loopback else {
                return "a loopback address, 127.0.0.1:port or [::1]:port, since it serves any client"
            }
            settings[keyPath: field] = value
            return nil
        }
    }

    /// Names of registries or `*`, with commas; empty by default.
    static func registries(_ key: String, _ field: any Field<[String]>, _ doc: String, allowsAll: Bool = true)
        -> Setting
    {
        Setting(key: key, form: listForm, defaultText: "", doc: doc, isSame: same(field)) { text, settings in
            var names: [String] = []
            for part in text.split(whereSeparator: { $0 == "," || $0 == " " }) {
                // The name of a registry, as in a reference: with a dot, a port, or localhost.
                let parsed: String? = try? Reference(registry: String(part), repository: "a").registry
                guard let name = allowsAll && part == MirrorRequest.everyRegistry ? String(part) : parsed else {
                    return "registries as HOST[:PORT], comma-separated, such as docker.io,registry.example:5000"
                        + (allowsAll ? ", or *" : "")
                }
                if !names.contains(name) { names.append(name) }
            }
            settings[keyPath: field] = names
            return nil
        }
    }

    /// URLs of directories on web servers, with commas; empty by default.
    static func directories(_ key: String, _ field: any Field<[String]>, _ doc: String) -> Setting {
        Setting(key: key, form: listForm, defaultText: "", doc: doc, isSame: same(field)) { text, settings in
            let urls = text.split(whereSeparator: { $0 == "," || $0 == " " }).map(String.init)
            guard urls.allSatisfy({ (try? HTTPURL($0)) != nil && !$0.contains("?") }) else {
                return "URLs of directories, such as https://bucket.example/models"
            }
            settings[keyPath: field] = urls
            return nil
        }
    }

    /// Patterns of repositories, with commas.
    static func repositories(
        _ key: String, _ field: any Field<[RepositoryPattern]>, _ doc: String, default fallback: String = ""
    ) -> Setting {
        Setting(key: key, form: listForm, defaultText: fallback, doc: doc, isSame: same(field)) { text, settings in
            var patterns: [RepositoryPattern] = []
            for part in text.split(whereSeparator: { $0 == "," || $0 == " " }) {
                guard let pattern = RepositoryPattern(part) else {
                    let instead = RepositoryPattern.correction(of: part).map { "; write \($0)" } ?? ""
                    return "repositories as HOST[:PORT]/NAME or HOST[:PORT]/PREFIX*, comma-separated "
                        + "(no image has the name \(OCISpecError.quote(part))\(instead))"
                }
                patterns.append(pattern)
            }
            settings[keyPath: field] = patterns
            return nil
        }
    }

    /// Patterns of repositories that are shared with every node. An entry that matches nothing is ignored: a guess at
    /// its meaning could share private data.
    static func sharedRepositories(_ key: String, _ field: any Field<[RepositoryPattern]>, _ doc: String) -> Setting {
        sharing(key, field, doc) { entry in
            ([], "it is ignored" + (RepositoryPattern.correction(of: entry).map { "; write \($0)" } ?? ""))
        }
    }

    /// Patterns of repositories whose sharing is restricted. An entry that matches nothing would leave private data
    /// shared, so it covers all that it may mean.
    static func protectedRepositories(_ key: String, _ field: any Field<[RepositoryPattern]>, _ doc: String) -> Setting
    {
        sharing(key, field, doc) { entry in
            let patterns: [RepositoryPattern] = RepositoryPattern.covering(entry)
            let instead: String = RepositoryPattern.correction(of: entry) ?? "HOST[:PORT]/NAME or HOST[:PORT]/PREFIX*"
            return (patterns, "it applies to \(patterns.map(\.meaning).joined(separator: " and ")); write \(instead)")
        }
    }

    /// Earlier releases accepted any text in these lists, so a wrong entry is a warning and not an error.
    private static func sharing(
        _ key: String, _ field: any Field<[RepositoryPattern]>, _ doc: String,
        repair: @escaping @Sendable (Substring) -> (patterns: [RepositoryPattern], outcome: String)
    ) -> Setting {
        Setting(key: key, form: listForm, defaultText: "", doc: doc, isSame: same(field)) { text, settings in
            var patterns: [RepositoryPattern] = []
            for entry in text.split(whereSeparator: { $0 == "," || $0.isWhitespace }) {
                if let pattern = RepositoryPattern(entry) {
                    patterns.append(pattern)
                    continue
                }
                let repaired: (patterns: [RepositoryPattern], outcome: String) = repair(entry)
                patterns += repaired.patterns
                settings.warnings.append(
                    "\(key): no image has the name \(OCISpecError.quote(entry)), so \(repaired.outcome)")
            }
            settings[keyPath: field] = patterns
            return nil
        }
    }

    /// References, with commas. `YAMLDocument` parses the form that the file has.
    static func images(_ key: String, _ field: any Field<[PreheatEntry]>, _ doc: String) -> Setting {
        Setting(key: key, form: "list of images", defaultText: "", doc: doc, isSame: same(field)) { text, settings in
            let parts: [Substring] = text.split(whereSeparator: { $0 == "," || $0 == " " })
            let images: [Reference] = parts.compactMap { try? Reference($0) }
            guard images.count == parts.count, images.count <= PreheatEntry.maxCount else {
                return "up to \(PreheatEntry.maxCount) images as HOST[:PORT]/NAME[:TAG][@DIGEST], comma-separated"
            }
            settings[keyPath: field] = images.map { PreheatEntry(image: $0) }
            return nil
        }
    }

    /// `KEY=VALUE` pairs, with commas.
    static func labels(_ key: String, _ field: any Field<[String: String]>, _ doc: String) -> Setting {
        Setting(key: key, form: listForm, defaultText: "", doc: doc, isSame: same(field)) { text, settings in
            guard let labels = NodeLabels.parse(text) else { return "KEY=VALUE \(NodeLabels.form)" }
            settings[keyPath: field] = labels
            return nil
        }
    }

    /// The name of one repository, or nothing.
    static func repository(_ key: String, _ field: any Field<String>, _ doc: String) -> Setting {
        Setting(key: key, form: "HOST[:PORT]/NAME", defaultText: "", doc: doc, isSame: same(field)) { text, settings in
            let parsed: Reference? = try? Reference(text)
            guard text.isEmpty || (parsed?.isInRegistry == true && parsed?.description == parsed?.name) else {
                return "a repository as HOST[:PORT]/NAME, without a tag"
            }
            settings[keyPath: field] = parsed?.name ?? ""
            return nil
        }
    }

    static func address(
        _ key: String, _ field: any Field<AgentSettings.ListenAddress?>, _ fallback: String, _ doc: String
    ) -> Setting {
        Setting(key: key, form: "host:port, off", defaultText: fallback, doc: doc, isSame: same(field)) {
            text, settings in
            if text == "off" {
                settings[keyPath: field] = nil
                return nil
            }
            guard let value = address(text) else { return "host:port, [v6]:port or off" }
            settings[keyPath: field] = value
            return nil
        }
    }
}
