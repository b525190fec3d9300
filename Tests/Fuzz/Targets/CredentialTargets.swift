import FoundationEssentials

@testable import RegistryClient

let credentialFuzzTargets: [FuzzTarget] = [
    FuzzTarget(name: "provider-config", run: fuzzProviderConfig),
    FuzzTarget(name: "provider-request", run: fuzzProviderRequest),
    FuzzTarget(name: "provider-response", run: fuzzProviderResponse),
    FuzzTarget(name: "docker-config", run: fuzzDockerConfig),
]

/// The password in the committed inputs. No error message may contain it.
let corpusSecret: String = "s3cret"

/// What the agent sends to the root process that runs plugins.
@Sendable private func fuzzProviderRequest(_ bytes: [UInt8]) {
    guard let request = ProviderRequest(bytes) else { return }
    require(request.bytes == bytes && bytes.count <= ProviderRequest.maxBytes, "a request was changed or is too long")
    let quoted = Data("\"\(request.repository)\"".utf8)
    require((try? JSONDecoder().decode(String.self, from: quoted)) == request.repository, "it needs escaping")
}

/// The kubelet's CredentialProviderConfig. No plugin is run.
@Sendable private func fuzzProviderConfig(_ bytes: [UInt8]) {
    let providers: [CredentialProvider]
    do { providers = try CredentialProvider.parse(bytes) } catch {
        // The first word may be the plugin's name.
        return require(!error.message.drop { $0 != " " }.contains(corpusSecret), "an error quotes a value")
    }
    require(providers.count <= CredentialProvider.maxItems, "\(providers.count) providers")
    for provider in providers {
        let name = provider.name
        require(
            !["", ".", ".."].contains(name) && !name.utf8.contains { $0 == 0 || $0 == UInt8(ascii: "/") },
            "a plugin outside its directory")
        // The request is put together without escaping.
        let quoted = Data("\"\(provider.apiVersion)\"".utf8)
        require((try? JSONDecoder().decode(String.self, from: quoted)) == provider.apiVersion, "a malformed request")
        checkCacheDuration(provider.defaultCacheDuration)
        let counts = [provider.patterns.count, provider.arguments.count, provider.environment.count]
        require(counts.allSatisfy { $0 <= CredentialProvider.maxItems }, "a list exceeds its limit")
        for pattern in provider.patterns {
            let hosts = ["a.example/app", "a.example:5000/app", "b.a.example/app"]
            require(hosts.count(where: pattern.matches) <= 1, "a pattern matches across ports or labels")
        }
    }
}

@Sendable private func fuzzProviderResponse(_ bytes: [UInt8]) {
    let provider = CredentialProvider(
        name: "plugin", patterns: [], defaultCacheDuration: .seconds(60),
        apiVersion: "credentialprovider.kubelet.k8s.io/v1", arguments: [], environment: [:])
    let response: ProviderResponse
    do { response = try ProviderResponse(bytes, from: provider) } catch {
        return require(!error.message.contains(corpusSecret), "an error quotes the output")
    }
    checkCacheDuration(response.cacheDuration)
    for name in ["a.example/team/app", "a.example:5000/app", "docker.io/library/app"] {
        let credentials = response.credentials(for: name)
        require(credentials.count <= ProviderResponse.maxEntries, "\(credentials.count) credentials")
        for credential in credentials {
            guard case .password(let username, let password) = credential else { fatalError("not a password") }
            require(!username.isEmpty && !password.isEmpty, "half a credential")
        }
    }
    // Without a glob or an escape, only an entry that spells out a host can match it.
    guard !bytes.contains(where: { "*?[\\".utf8.contains($0) || $0 == 0 }),
        !String(decoding: bytes, as: UTF8.self).lowercased().contains("other")
    else { return }
    require(response.credentials(for: "other.example/team/app").isEmpty, "credentials go to another registry")
}

private func checkCacheDuration(_ duration: Duration) {
    require(duration >= .zero && duration <= .seconds(GoDuration.maxSeconds), "cached for \(duration)")
}

/// Docker's config.json, which is also the content of a pull secret. No credential helper is run.
@Sendable private func fuzzDockerConfig(_ bytes: [UInt8]) {
    guard let config = try? DockerConfig.parse(bytes, from: "config.json") else { return }
    _ = try? config.bareEntry
    for registry in ["a.example", "a.example:5000", "docker.io"]
    where (try? config.entry(for: registry, repository: "team/app")) != nil {
        require(config.registries.contains(registry), "credentials go to a registry that the file does not name")
    }
}
