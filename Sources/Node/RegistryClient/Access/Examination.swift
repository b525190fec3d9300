import Concurrency
import HTTPTransfer
import LinuxSystem
import OCISpec

/// The answer of a registry, or of a mirror, to this node. For `chunkctl doctor`.
package struct RegistryExamination: Sendable {
    package enum Login: Sendable, Equatable {
        /// The registry asks for no login.
        case notAsked
        /// The registry gives a token without a login, and no login is configured.
        case anonymous
        /// The accepted login and the place where it is configured; never the secret.
        case accepted(String)
        /// The registry asks for credentials, and none are configured. They come with each pull or from a plugin.
        case fromKubelet
    }

    package struct Answer: Sendable, Equatable {
        package let isTLS: Bool
        /// False when certificates are not checked.
        package let isVerified: Bool
        package let login: Login
    }

    /// `HOST[:PORT]`.
    package let host: String
    package let isMirror: Bool
    package let answer: Result<Answer, RegistryError>
}

extension RegistryClient {
    /// How long an examination's request may take.
    private static var pingTime: Duration { .seconds(10) }

    /// Asks a registry and its mirrors, all at once. Each gets the login that is configured for it.
    package func examine(registry: String) async -> [RegistryExamination] {
        let endpoints: [Endpoint]
        do throws(RegistryError) { endpoints = try await pullEndpoints(of: registry) } catch {
            return [RegistryExamination(host: registry, isMirror: false, answer: .failure(error))]
        }
        return await endpoints.concurrentMap { endpoint in
            var answer: Result<RegistryExamination.Answer, RegistryError>
            do throws(RegistryError) { answer = .success(try await self.examine(endpoint)) } catch {
                answer = .failure(error)
            }
            return RegistryExamination(host: endpoint.key, isMirror: endpoint.isMirror, answer: answer)
        }
    }

    private func examine(_ endpoint: Endpoint) async throws(RegistryError) -> RegistryExamination.Answer {
        let key: TokenKey = TokenKey(endpoint: endpoint, scopes: [])
        let isTLS: Bool = endpoint.origin.scheme == .https
        let isVerified: Bool = isTLS && configuration.security(endpoint.key, route: endpoint.route).isVerified
        do throws(RegistryError) { try await ping(endpoint) } catch {
            guard error.code == .unauthorized, configuration.hasKubeletCredentials,
                try await authenticator.shown(key).login == nil
            else { throw error }
            return RegistryExamination.Answer(isTLS: isTLS, isVerified: isVerified, login: .fromKubelet)
        }
        let (isAsked, login) = try await authenticator.shown(key)
        return RegistryExamination.Answer(
            isTLS: isTLS, isVerified: isVerified,
            login: !isAsked ? .notAsked : login.map { .accepted("\($0.credential) from \($0.place)") } ?? .anonymous)
    }

    /// Asks `GET /v2/`, with authentication.
    func ping(_ endpoint: Endpoint) async throws(RegistryError) {
        guard let url = endpoint.url("") else { throw RegistryError(.configuration, "no URL for \(endpoint.key)") }
        let call = RegistryCall(
            endpoint: endpoint, chain: RedirectPolicy(start: url, endpoint: endpoint.origin), scopes: [],
            operation: .ping, total: Self.pingTime)
        _ = try await document(call, attempts: 1, limit: 65_536)
    }

    /// The configured files, plugins and state files that could not be used, with the reasons.
    package func problems() async -> [String] {
        let configuration: RegistryConfiguration = configuration
        let stores: [String?] = [
            configuration.pullCredentials?.problem, configuration.visibility?.problem,
            configuration.requestCredentials?.problem, configuration.hub.records.problem,
        ]
        let providers: [String] = await configuration.providers?.problems() ?? []
        let registries: [String] = await configuredRegistries()
        let files: [String] = await onOwnThread { configuration.fileProblems(of: registries) }
        return files + (configuration.routes?.problems ?? []) + providers + stores.compactMap { $0 }
    }

    /// Registries that the configuration, its files or its logins name, sorted.
    package func configuredRegistries() async -> [String] {
        let configuration = configuration
        return await onOwnThread {
            var names = Set(configuration.hosts.keys)
            // `problems` reports the files that cannot be read.
            if let directory = configuration.registriesDirectory {
                names.formUnion((try? Directory.names(directory)) ?? [])
            }
            for file in configuration.loginFiles { names.formUnion((try? DockerConfig.read(file))?.registries ?? []) }
            return names.filter { (try? configuration.origin(of: $0)) != nil }.sorted()
        }
    }
}
