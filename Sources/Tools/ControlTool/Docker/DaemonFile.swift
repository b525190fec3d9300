import ChunkCore
import FoundationEssentials
import RegistryClient

/// chunkd's settings in Docker's daemon.json. The other settings keep their values, and the keys get sorted. Pure.
package enum DaemonFile {
    package typealias Members = [String: JSONValue]

    /// The name of the storage driver, and of the authorization plugin.
    package static let name = "chunkd"
    /// Limit of a file in bytes.
    package static let maxBytes: Int = 1 << 20
    /// Without it, Docker 29.9 and later download every layer. Earlier releases ignore unknown features.
    static let lazyFeature: String = "lazy-pull"
    private static let ownFeatures: [String] = ["containerd-snapshotter", lazyFeature]
    private static let pluginsKey = "authorization-plugins"

    /// `text` with chunkd's settings. `containerd` is a socket that Docker has to be told about. Nil if `text` is invalid.
    package static func adding(to text: String, containerd: String?) -> String? {
        guard let old = members(of: text), var features = features(of: old), let plugins = plugins(of: old) else {
            return nil
        }
        var file = old
        for feature in ownFeatures { features[feature] = .bool(true) }
        file["features"] = .object(features)
        file["storage-driver"] = .string(name)
        // The last plugin is asked only about requests that the others allow.
        if !plugins.contains(.string(name)) { file[pluginsKey] = .array(plugins + [.string(name)]) }
        if let containerd { file["containerd"] = .string(containerd) }
        return file == old ? text : Self.text(of: file)
    }

    /// `text` with `lazyFeature`, unless it has a value for it or another storage driver. Nil if `text` is invalid.
    static func upgrading(_ text: String) -> String? {
        guard var file = members(of: text), var features = features(of: file) else { return nil }
        guard file["storage-driver"] == .string(name), features[lazyFeature] == nil else { return text }
        features[lazyFeature] = .bool(true)
        file["features"] = .object(features)
        return Self.text(of: file)
    }

    static func pullsLazily(_ text: String) -> Bool { members(of: text)?["features"]?[lazyFeature] == .bool(true) }

    /// Takes back what `adding` did to `original`, in a file that was edited since. Nil if `text` is invalid.
    package static func removing(from text: String, original: String, containerd: String?) -> String? {
        guard let old = members(of: text), var features = features(of: old), let plugins = plugins(of: old),
            let original = members(of: original)
        else { return nil }
        var file = old
        // Whoever chose another driver may need the feature for it.
        if file["storage-driver"] == .string(name) {
            file["storage-driver"] = original["storage-driver"]
            for feature in ownFeatures { features[feature] = original["features"]?[feature] }
            file["features"] = features.isEmpty ? original["features"] : .object(features)
        }
        let others = plugins.filter { $0 != .string(name) }
        if others != plugins { file[pluginsKey] = others.isEmpty ? nil : .array(others) }
        if let containerd, file["containerd"] == .string(containerd) { file["containerd"] = original["containerd"] }
        return file == old ? text : Self.text(of: file)
    }

    /// An option that rules out chunkd. The running Docker may not report it yet, and the setup's restart would apply it.
    static func unsupportedOption(in text: String) -> String? {
        guard let file = members(of: text) else { return nil }
        let off: [JSONValue] = [.null, .bool(false), .string("")]
        return ["userns-remap", "selinux-enabled"].first { !off.contains(file[$0] ?? .null) }
    }

    /// Nil unless `text` is a JSON object without repeated keys. Like dockerd, it takes an empty text for an empty object.
    package static func members(of text: String) -> Members? {
        let bytes = Array(text.utf8.droppingByteOrderMark)
        if bytes.allSatisfy(" \t\r\n".utf8.contains) { return [:] }
        guard bytes.count <= maxBytes, !bytes.contains(0), let file = try? OCIJSON.decode(Members.self, from: bytes),
            let encoded = try? OCIJSON.encode(file)
        else { return nil }
        // Of equal keys, dockerd uses the last and JSONDecoder the first. A member that was dropped takes a colon with it.
        let colon = UInt8(ascii: ":")
        return encoded.count(where: { $0 == colon }) < bytes.count(where: { $0 == colon }) ? nil : file
    }

    /// Why `adding` or `removing` refuses a text. It quotes nothing.
    static func mistake(in text: String) -> String {
        guard text.utf8.count <= maxBytes else { return "it has more than \(maxBytes) bytes" }
        let file: TextFile
        do { file = try TextFile(Array(text.utf8)) } catch { return "\(error)" }
        guard let value = try? OCIJSON.decode(JSONValue.self, from: Array(file.text.utf8)) else {
            return file.jsonMistake
        }
        guard case .object(let found) = value else { return "it is not a JSON object" }
        if features(of: found) == nil { return "features is not an object" }
        return plugins(of: found) == nil ? "\(pluginsKey) is not an array" : "an object has a key twice"
    }

    static func text(of file: Members) -> String? {
        let encoder = JSONEncoder()
        encoder.outputFormatting = [.prettyPrinted, .sortedKeys, .withoutEscapingSlashes]
        return (try? encoder.encode(file)).map { String(decoding: $0, as: UTF8.self) + "\n" }
    }

    private static func features(of file: Members) -> Members? {
        switch file["features"] ?? .null {
        case .null: [:]
        case .object(let features): features
        default: nil
        }
    }

    private static func plugins(of file: Members) -> [JSONValue]? {
        switch file[pluginsKey] ?? .null {
        case .null: []
        case .array(let plugins): plugins
        default: nil
        }
    }
}
