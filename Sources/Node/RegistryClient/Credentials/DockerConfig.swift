import ChunkCore
import FoundationEssentials
import OCISpec

/// A file that `docker login`, `podman login` or `skopeo login` writes: docker's config.json (docs.docker.com "docker
/// login", cli/config/configfile) or containers-auth.json(5), which adds entries for namespaces and single
/// repositories.
struct DockerConfig: Decodable {
    struct Entry: Decodable {
        let auth: String?
        let username: String?
        let password: String?
        let identitytoken: String?
        let registrytoken: String?
    }

    private enum CodingKeys: String, CodingKey { case auths, credHelpers, credsStore, auth, username, password }

    // Templates leave `null` for a registry that is not used.
    private let auths: [String: Entry?]?
    private let credHelpers: [String: String?]?
    private let credsStore: String?
    private let auth: String?
    private let username: String?
    private let password: String?
    private var path = ""

    /// Reads a config file; nil when there is none. Messages never quote the content.
    static func read(_ path: String) throws(RegistryError) -> DockerConfig? {
        guard let bytes = try LocalFile.read(path) else { return nil }
        return try parse(bytes, from: path)
    }

    static func parse(_ bytes: [UInt8], from path: String) throws(RegistryError) -> DockerConfig {
        let file = try LocalFile.text(bytes, from: path)
        do {
            var config = try JSONDecoder().decode(DockerConfig.self, from: Data(file.text.utf8))
            config.path = path
            return config
        } catch {
            throw RegistryError(.credentials, "\(path) is not a docker config file: \(cause(error, in: file))")
        }
    }

    /// The place of a mistake. The decoder's own message may quote a part of a password.
    private static func cause(_ error: any Error, in file: TextFile) -> String {
        if file.value.isEmpty { return "it is empty; write {} or remove it" }
        switch error {
        case DecodingError.typeMismatch(let type, let context), DecodingError.valueNotFound(let type, let context):
            let keys: String = context.codingPath.map(\.stringValue).joined(separator: ".")
            let expected: String = type == String.self ? "a string" : "an object"
            return "expected \(expected), but " + (keys.isEmpty ? "the top level" : keys) + " has the wrong type"
        default: return file.jsonMistake
        }
    }

    /// base64(1) wraps its output after 76 characters, and some tools leave the padding out.
    private static func decoded(base64 text: String) -> Data? {
        let digits: String = text.filter { !$0.isWhitespace }
        return Data(base64Encoded: digits + String(repeating: "=", count: (4 - digits.utf8.count % 4) % 4))
    }

    /// The login from the registry's helper if it has one, else from the entry that fits the repository most closely,
    /// else from the default store.
    func login(
        for registry: String, repository: String, _ configuration: RegistryConfiguration
    ) throws(RegistryError) -> Login? {
        let name: String = DockerHub.normalized(registry)
        if let helper = helpers.filter({ Scope($0.key).registry == name }).min(by: { $0.key < $1.key })?.value {
            return try ask(helper, Self.serverNames(of: registry), configuration)
        }
        let names = entries(for: registry, repository)
        if let found = try entry(for: registry, repository: repository) { return found }
        guard let credsStore, !credsStore.isEmpty else { return nil }
        // docker writes an empty entry to note the name under which the store has a login.
        let noted = names.filter { !Self.serverNames(of: registry).contains($0) }.prefix(1)
        return try ask(credsStore, Self.serverNames(of: registry) + noted, configuration)
    }

    /// The login of the entry that fits the repository most closely. It runs no helper.
    func entry(for registry: String, repository: String) throws(RegistryError) -> Login? {
        for name in entries(for: registry, repository) {
            let place: String = "\(path), \"\(name)\""
            guard let entry = auths?[name] ?? nil, let found = try Self.credential(entry, at: place) else { continue }
            return Login(credential: found, place: place)
        }
        return nil
    }

    /// The registries for which the file has a login or a credential helper.
    var registries: Set<String> {
        Set((entryNames + helpers.keys).map { Scope($0).registry })
    }

    private var entryNames: [String] { (auths ?? [:]).compactMap { $0.value == nil ? nil : $0.key } }
    private var helpers: [String: String] { (credHelpers ?? [:]).compactMapValues { $0 }.filter { !$0.value.isEmpty } }

    /// The registry and repositories that a key of `auths` or `credHelpers` is for.
    private struct Scope {
        let registry: String
        /// A repository, or the common beginning of several; empty for all.
        let path: String

        /// `HOST`, `HOST/NAMESPACE…`, or a URL, whose path is ignored (`https://index.docker.io/v1/`).
        init(_ key: String) {
            var name = key.lowercased()[...]
            var isURL = false
            for scheme in ["https://", "http://"] where name.hasPrefix(scheme) {
                name = name.dropFirst(scheme.count)
                isURL = true
            }
            let host = name.prefix { $0 != "/" }
            var path = name.dropFirst(host.count + 1)
            while path.hasSuffix("/") { path = path.dropLast() }
            registry = DockerHub.normalized(String(host))
            self.path = isURL || path == "v1" || path == "v2" ? "" : String(path)
        }

        func covers(_ repository: String) -> Bool {
            path.isEmpty || repository == path || repository.hasPrefix(path + "/")
        }
    }

    /// Keys of `auths` that fit the repository, the closest first. Among equally close keys, the registry's own name is
    /// first. The order does not depend on the dictionary.
    private func entries(for registry: String, _ repository: String) -> [String] {
        func rank(_ key: String) -> (Int, Int, String) { (-Scope(key).path.utf8.count, key == registry ? 0 : 1, key) }
        return entryNames.filter { key in
            let scope = Scope(key)
            return scope.registry == DockerHub.normalized(registry) && scope.covers(repository)
        }.sorted { rank($0) < rank($1) }
    }

    /// The names that docker and podman use for a registry when they ask a helper.
    private static func serverNames(of registry: String) -> [String] {
        DockerHub.aliases.contains(registry) ? [DockerHub.server, DockerHub.name] : [registry]
    }

    private func ask(
        _ helper: String, _ names: [String], _ configuration: RegistryConfiguration
    ) throws(RegistryError) -> Login? {
        for name in names {
            let found = try CredentialHelper.get(
                helper, registry: name, directory: configuration.credentialHelperDirectory,
                timeout: configuration.credentialHelperTimeout)
            if let found { return Login(credential: found, place: "docker-credential-\(helper), see \(path)") }
        }
        return nil
    }

    /// The login of a file that is a single entry instead of a map of entries.
    var bareEntry: Login? {
        get throws(RegistryError) {
            let entry = Entry(
                auth: auth, username: username, password: password, identitytoken: nil, registrytoken: nil)
            return try Self.credential(entry, at: path).map { Login(credential: $0, place: path) }
        }
    }

    private static func credential(_ entry: Entry, at place: String) throws(RegistryError) -> RegistryCredential? {
        if let token = entry.registrytoken, !token.isEmpty { return .bearer(token) }
        if let token = entry.identitytoken, !token.isEmpty { return .identityToken(token) }
        if let auth = entry.auth, !auth.isEmpty {
            guard let data = decoded(base64: auth), let colon = data.firstIndex(of: UInt8(ascii: ":")) else {
                throw RegistryError(.credentials, "the auth of \(place) is not base64 of USER:PASSWORD")
            }
            // `echo USER:PASSWORD | base64` encodes a line end too.
            var password: Data = data[(colon + 1)...]
            while password.last == 10 || password.last == 13 { password = password.dropLast() }
            return .password(
                username: String(decoding: data[..<colon], as: UTF8.self),
                password: String(decoding: password, as: UTF8.self))
        }
        guard let username = entry.username, let password = entry.password, !username.isEmpty else { return nil }
        return .password(username: username, password: password)
    }
}
