import FoundationEssentials

/// The answer of a credential provider plugin (kubernetes.io, "Kubelet CredentialProvider (v1)").
struct ProviderResponse: Sendable {
    /// The images for which the answer may be reused.
    enum CacheKeyType: String, Decodable, CaseIterable, Sendable {
        case image = "Image"
        case registry = "Registry"
        case global = "Global"

        /// The cache key for `HOST[:PORT]/REPOSITORY`.
        func key(_ name: String) -> String {
            switch self {
            case .image: name
            case .registry: String(name.prefix { $0 != "/" })
            case .global: ""
            }
        }
    }

    private struct Document: Decodable {
        struct Auth: Decodable {
            let username: String?
            let password: String?
        }

        let apiVersion: String
        let kind: String
        let cacheKeyType: CacheKeyType
        let cacheDuration: String?
        let auth: [String: Auth]?
    }

    /// Limit of the entries of `auth`.
    static let maxEntries: Int = 128

    let cacheKeyType: CacheKeyType
    let cacheDuration: Duration
    /// More specific patterns first.
    private let entries: [(pattern: ImagePattern, credential: RegistryCredential)]

    /// Parses a plugin's output of at most `HelperProgram.maxOutput` bytes. Errors never quote it.
    init(_ output: [UInt8], from provider: CredentialProvider) throws(RegistryError) {
        guard let document = try? JSONDecoder().decode(Document.self, from: Data(output)),
            document.kind == "CredentialProviderResponse", document.apiVersion == provider.apiVersion,
            document.auth?.count ?? 0 <= Self.maxEntries,
            let duration = document.cacheDuration.map(GoDuration.parse) ?? provider.defaultCacheDuration
        else {
            throw RegistryError(
                .credentials,
                "\(provider.name) did not return a valid CredentialProviderResponse of \(provider.apiVersion)")
        }
        cacheKeyType = document.cacheKeyType
        cacheDuration = duration
        // In reverse order, longer keys precede their prefixes, and names precede globs.
        entries = (document.auth ?? [:]).sorted { $0.key > $1.key }.compactMap { key, auth in
            guard let pattern = ImagePattern(key), let password = auth.password, !password.isEmpty else { return nil }
            // containerd ignores a password without a user name.
            guard let username = auth.username, !username.isEmpty else { return nil }
            return (pattern, .password(username: username, password: password))
        }
    }

    /// The credentials for `HOST[:PORT]/REPOSITORY`, in the order in which they are tried.
    func credentials(for name: String) -> [RegistryCredential] {
        entries.filter { $0.pattern.matches(name) }.map(\.credential)
    }
}
