import Concurrency
import LinuxSystem
import Synchronization

/// Runs the kubelet's credential provider plugins and caches their answers: docs/use/registries.md. The configuration may
/// be absent, and is read again when it changes.
package actor CredentialProviders {
    private struct CacheKey: Hashable {
        let provider: String
        let images: String
    }

    private struct Cached {
        let response: ProviderResponse
        let received: ContinuousClock.Instant
        var expires: ContinuousClock.Instant
    }

    struct Configuration: Sendable {
        var providers: [CredentialProvider] = []
        var stamps: [String: FileStamp?] = [:]
        var problem: String?
    }

    /// Limit of files in a configuration directory.
    static let maxFiles: Int = 64
    /// Limit of cached answers, and of remembered failures.
    private static let maxCached: Int = 256
    /// Shortest time for which an answer or a failure is reused. Otherwise every read could start a process.
    private static let minLifetime: Duration = .seconds(5)
    /// Time after which a plugin runs again if the registry never accepted its answer.
    private static let refusedLifetime: Duration = .seconds(30)
    private static let checkInterval: Duration = .seconds(1)
    /// Stack size for `read`. The YAML parser recurses once for each of up to `CredentialProvider.maxOpeners` levels.
    static let parserStack: Int = 8 << 20

    private let configPath: String
    private let binDirectory: String
    private let relay: String
    private let timeout: Duration
    private var configuration: Configuration = Configuration()
    /// A copy of the configuration's problem, for callers that cannot wait.
    private let lastProblem: Mutex<String?> = Mutex(nil)
    private var checked: ContinuousClock.Instant?
    private let reads: SingleFlight<String, Void> = SingleFlight()
    private var cache: [CacheKey: Cached] = [:]
    /// The last failure of a plugin for a repository.
    private var failures: [CacheKey: (message: String, at: ContinuousClock.Instant)] = [:]
    /// Each plugin runs once at a time, since its answer usually covers the other waiting repositories too.
    private let runs: SingleFlight<String, Void> = SingleFlight()

    /// `configPath` is a file or a directory of files. `timeout` limits each run of a plugin. If the socket `relay` exists,
    /// it runs the plugins that are not in `binDirectory`.
    package init(
        configPath: String, binDirectory: String, relay: String = ProviderRelay.socketPath,
        timeout: Duration = .seconds(20)
    ) {
        self.relay = relay
        self.configPath = configPath
        self.binDirectory = binDirectory
        self.timeout = timeout
    }

    /// The credentials of all plugins that match `HOST[:PORT]/REPOSITORY`, in order. Nil when no plugin matches.
    func credentials(for name: String) async -> [RegistryCredential]? {
        await refreshConfiguration()
        let matching: [CredentialProvider] = configuration.providers.filter { $0.matches(name) }
        guard !matching.isEmpty else { return nil }
        var credentials: [RegistryCredential] = []
        for provider in matching {
            credentials += await response(of: provider, for: name)?.credentials(for: name) ?? []
        }
        return credentials
    }

    /// Shortens the lifetime of the answers that hold a refused credential. One that worked before has expired, and is
    /// renewed at the next request.
    func noteRefusal(of credential: RegistryCredential, for name: String, workedBefore: Bool) {
        for (key, cached) in cache
        where key.images == cached.response.cacheKeyType.key(name)
            && cached.response.credentials(for: name).contains(credential)
        {
            cache[key]?.expires = min(cached.expires, cached.received + (workedBefore ? .zero : Self.refusedLifetime))
        }
    }

    /// The error in the configuration when it was last read.
    nonisolated var configurationProblem: String? { lastProblem.withLock { $0 } }

    /// The error in the configuration, and the failures of plugins in the last ten minutes.
    func problems() async -> [String] {
        await refreshConfiguration()
        let recent: [String] = failures.values.filter { ContinuousClock.now - $0.at < .seconds(600) }.map(\.message)
        return [configuration.problem].compactMap { $0 } + Set(recent).sorted().prefix(4)
    }

    // MARK: - Plugins

    /// A current answer. If the plugin fails, this is the last answer, whose credentials may still be valid.
    private func response(of provider: CredentialProvider, for name: String) async -> ProviderResponse? {
        let key: CacheKey = CacheKey(provider: provider.name, images: name)
        while true {
            let known: Cached? = cached(provider, name)
            if let known, ContinuousClock.now < known.expires { return known.response }
            if let failure = failures[key], ContinuousClock.now - failure.at < Self.minLifetime {
                return known?.response
            }
            let (flight, isOwn) = runs.begin(provider.name) { await self.run(provider, for: name) }
            try? await flight.finish()
            if isOwn { return cached(provider, name)?.response }
        }
    }

    private func cached(_ provider: CredentialProvider, _ name: String) -> Cached? {
        ProviderResponse.CacheKeyType.allCases
            .compactMap { cache[CacheKey(provider: provider.name, images: $0.key(name))] }
            .max { $0.received < $1.received }
    }

    private func run(_ provider: CredentialProvider, for name: String) async {
        let result: Result<ProviderResponse, RegistryError> = await onOwnThread { [binDirectory, relay, timeout] in
            Result { () throws(RegistryError) in
                let request = ProviderRequest(provider: provider.name, repository: name)
                let output =
                    Directory.exists(relay) && !Directory.exists(binDirectory + "/" + provider.name)
                    ? try ProviderRelay.output(for: request, at: relay, timeout: timeout)
                    : try provider.output(for: name, in: binDirectory, inheriting: Environment.all, timeout: timeout)
                return try ProviderResponse(output, from: provider)
            }
        }
        if cache.count >= Self.maxCached { cache = [:] }
        if failures.count >= Self.maxCached { failures = [:] }
        let key: CacheKey = CacheKey(provider: provider.name, images: name)
        switch result {
        case .success(let response):
            failures[key] = nil
            cache[CacheKey(provider: provider.name, images: response.cacheKeyType.key(name))] = Cached(
                response: response, received: .now, expires: .now + max(response.cacheDuration, Self.minLifetime))
        case .failure(let error): failures[key] = ("credential provider: " + error.message, .now)
        }
    }

    // MARK: - Configuration

    private func refreshConfiguration() async {
        if let checked, ContinuousClock.now - checked < Self.checkInterval { return }
        try? await reads.begin(configPath) { await self.readConfiguration() }.flight.finish()
    }

    private func readConfiguration() async {
        let latest: Configuration = await onOwnThread(stackSize: Self.parserStack) { [configPath, configuration] in
            Self.read(configPath, previous: configuration)
        }
        if latest.providers != configuration.providers { (cache, failures) = ([:], [:]) }
        (configuration, checked) = (latest, .now)
        lastProblem.withLock { $0 = latest.problem }
    }

    /// Reads the files if they have changed. If one is invalid or half-written, the previous plugins stay in use.
    static func read(_ path: String, previous: Configuration) -> Configuration {
        let names: [String]? = (try? Directory.names(path))?.filter { name in
            [".json", ".yaml", ".yml"].contains { name.hasSuffix($0) }
        }
        let files: [String] = names?.map { path + "/" + $0 } ?? [path]
        var result: Configuration = Configuration(stamps: Dictionary(files.map { ($0, FileStamp(path: $0)) }) { $1 })
        guard result.stamps != previous.stamps else { return previous }
        for file in files {
            do throws(RegistryError) {
                guard files.count <= maxFiles else { throw RegistryError(.credentials, "more than \(maxFiles) files") }
                guard let bytes = try LocalFile.read(file), !bytes.isEmpty else { continue }
                result.providers += try CredentialProvider.parse(bytes)
            } catch {
                (result.providers, result.problem) = (previous.providers, "\(file): \(error.message)")
                break
            }
        }
        return result
    }
}
