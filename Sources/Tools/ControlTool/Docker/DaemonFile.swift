import RegistryClient

/// chunkd's settings in Docker's daemon.json. Pure.
package enum DaemonFile {
    /// The name of the storage driver, and of the authorization plugin.
    package static let name = "chunkd"
    private static let quotedName = "\"\(name)\""
    private static let feature = "containerd-snapshotter"
    private static let pluginsKey = "authorization-plugins"

    /// `text` with chunkd's settings. `containerd` is a socket that Docker has to be told about. Nil if `text` is invalid.
    package static func adding(to text: String, containerd: String?) -> String? {
        guard var file = JSONObjectText(text), var features = features(of: file), let plugins = plugins(of: file) else {
            return nil
        }
        features[feature] = "true"
        file["features"] = file["features"] == nil ? "{\"\(feature)\": true}" : features.text
        file["storage-driver"] = quotedName
        // The last plugin is asked only about requests that the others allow.
        if !plugins.contains(name) { file[pluginsKey] = list(plugins + [name]) }
        if let containerd { file["containerd"] = "\"\(containerd)\"" }
        return file.text
    }

    /// Takes back what `adding` did to `original`, in a file that was edited since. Nil if `text` is invalid.
    package static func removing(from text: String, original: String, containerd: String?) -> String? {
        guard var file = JSONObjectText(text), var features = features(of: file), let plugins = plugins(of: file),
            let original = JSONObjectText(original)
        else { return nil }
        // Whoever chose another driver may need the feature for it.
        if file["storage-driver"] == quotedName {
            file["storage-driver"] = original["storage-driver"]
            features[feature] = Self.features(of: original)?[feature]
            file["features"] = features.text == "{}" ? original["features"] : features.text
        }
        if plugins.contains(name) { file[pluginsKey] = plugins == [name] ? nil : list(plugins.filter { $0 != name }) }
        if let containerd, file["containerd"] == "\"\(containerd)\"" { file["containerd"] = original["containerd"] }
        return file.text
    }

    /// An option that rules out chunkd. The running Docker may not report it yet, and the setup's restart would apply it.
    static func unsupportedOption(in text: String) -> String? {
        guard let file = JSONObjectText(text) else { return nil }
        return ["userns-remap", "selinux-enabled"].first { ![nil, "null", "false", "\"\""].contains(file[$0]) }
    }

    private static func features(of file: JSONObjectText) -> JSONObjectText? {
        JSONObjectText(file["features"].flatMap { $0 == "null" ? nil : $0 } ?? "{}")
    }

    private static func plugins(of file: JSONObjectText) -> [String]? {
        guard let text = file[pluginsKey], text != "null" else { return [] }
        return try? OCIJSON.decode([String].self, from: Array(text.utf8))
    }

    private static func list(_ names: [String]) -> String? {
        (try? OCIJSON.encode(names)).map { String(decoding: $0, as: UTF8.self) }
    }
}
