import Yams

/// One plugin of the kubelet's CredentialProviderConfig (kubernetes.io, "Kubelet Configuration (v1)").
struct CredentialProvider: Equatable, Sendable {
    /// The name of the executable.
    let name: String
    let patterns: [ImagePattern]
    let defaultCacheDuration: Duration
    /// The version of the exec protocol.
    let apiVersion: String
    let arguments: [String]
    let environment: [String: String]

    /// Limit of one configuration file in bytes.
    static let maxBytes: Int = 65_536
    /// Limit of the items of any list: providers, patterns, arguments, variables.
    static let maxItems: Int = 128
    /// Limit of the tokens that can open a collection. It bounds the recursion of the YAML parser.
    static let maxOpeners: Int = 1024

    private static let versions: [String] = ["v1", "v1beta1", "v1alpha1"]

    /// Whether the plugin is configured for `HOST[:PORT]/REPOSITORY`.
    func matches(_ repository: String) -> Bool { patterns.contains { $0.matches(repository) } }

    /// Runs the plugin, and returns its standard output. Blocks up to `timeout`.
    func output(
        for repository: String, in directory: String, inheriting inherited: [String: String], timeout: Duration
    ) throws(RegistryError) -> [UInt8] {
        // The version and the repository were validated, so neither needs escaping.
        let request = #"{"apiVersion":"\#(apiVersion)","kind":"CredentialProviderRequest","image":"\#(repository)"}"#
        let result = try HelperProgram.run(
            [directory + "/" + name] + arguments, environment: inherited.merging(environment) { $1 },
            input: Array((request + "\n").utf8), discardsErrors: true, timeout: timeout)
        guard result.status == 0 else {
            let (signal, code) = (result.status & 0x7F, result.status >> 8 & 0xFF)
            let how = signal == 0 ? "exited with status \(code)" : "was killed by signal \(signal)"
            throw RegistryError(.credentials, "\(name) \(how) for \(repository)")
        }
        return result.output
    }

    /// Parses a YAML or JSON file. Plugins that require a pod's service account token are left out, since chunkd has
    /// none. Error messages never quote a value, because arguments and variables may hold secrets.
    static func parse(_ bytes: [UInt8]) throws(RegistryError) -> [CredentialProvider] {
        guard bytes.count <= maxBytes else { throw invalid("larger than \(maxBytes) bytes") }
        let openers: Int = zip(bytes, bytes.dropFirst() + [10]).count { unit, next in
            "[{".utf8.contains(unit) || "-?".utf8.contains(unit) && next <= 32
        }
        guard openers <= maxOpeners else { throw invalid("more than \(maxOpeners) collections and list items") }
        guard let text = String(validating: bytes, as: UTF8.self), let root = try? BoundedYAML.compose(text) else {
            throw invalid("neither YAML nor JSON")
        }
        guard string(root, "kind") == "CredentialProviderConfig",
            versions.contains(where: { string(root, "apiVersion") == "kubelet.config.k8s.io/" + $0 })
        else { throw invalid("expected a CredentialProviderConfig of kubelet.config.k8s.io/v1, v1beta1 or v1alpha1") }
        var providers: [CredentialProvider] = []
        for node in try list(root, "providers", { $0 }) {
            if field(node, "tokenAttributes").flatMap({ field($0, "requireServiceAccount") })?.bool == true { continue }
            providers.append(try provider(node))
        }
        return providers
    }

    private static func provider(_ node: Node) throws(RegistryError) -> CredentialProvider {
        guard let name = string(node, "name"), (1...255).contains(name.utf8.count), name != ".", name != "..",
            name.utf8.allSatisfy({ $0 > 32 && $0 < 127 && $0 != UInt8(ascii: "/") })
        else { throw invalid("name: expected the name of a file") }
        guard let version = string(node, "apiVersion"),
            versions.contains(where: { version == "credentialprovider.kubelet.k8s.io/" + $0 })
        else {
            throw invalid("\(name): apiVersion: expected credentialprovider.kubelet.k8s.io/v1, v1beta1 or v1alpha1")
        }
        guard let duration = string(node, "defaultCacheDuration").flatMap(GoDuration.parse) else {
            throw invalid("\(name): defaultCacheDuration: expected a duration")
        }
        let variables: [(String, String)] = try list(node, "env") { item in
            string(item, "name").map { ($0, string(item, "value") ?? "") }
        }
        return CredentialProvider(
            name: name, patterns: try list(node, "matchImages") { $0.scalar.flatMap { ImagePattern($0.string) } },
            defaultCacheDuration: duration, apiVersion: version,
            arguments: try list(node, "args") { $0.scalar?.string }, environment: Dictionary(variables) { $1 })
    }

    /// The value of a key; nil when it is absent or null.
    private static func field(_ node: Node, _ key: String) -> Node? {
        node.mapping?.first { $0.key.scalar?.string == key }.flatMap { $0.value.null == nil ? $0.value : nil }
    }

    private static func string(_ node: Node, _ key: String) -> String? { field(node, key)?.scalar?.string }

    private static func list<Item>(
        _ node: Node, _ key: String, _ convert: (Node) -> Item?
    ) throws(RegistryError) -> [Item] {
        guard let value = field(node, key) else { return [] }
        guard let nodes = value.sequence, nodes.count <= maxItems else {
            throw invalid("\(key): expected a list of at most \(maxItems) items")
        }
        let items: [Item] = nodes.compactMap(convert)
        guard items.count == nodes.count else { throw invalid("\(key): malformed item") }
        return items
    }

    private static func invalid(_ message: String) -> RegistryError { RegistryError(.credentials, message) }
}
