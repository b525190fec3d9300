import HTTPTransfer
import Integrity
import OCISpec
import TestSupport
import Testing

@testable import RegistryClient

extension CredentialStore {
    func credential(for key: String, repository: String = "") throws(RegistryError) -> RegistryCredential? {
        try login(for: key, repository: repository)?.credential
    }
}

@Suite("What the login commands write") struct LoginFileTests {
    let directory: TemporaryDirectory

    init() throws { directory = try TemporaryDirectory() }

    private func store(_ config: String) throws -> CredentialStore {
        let path = try directory.write("config.json", config)
        return CredentialStore(
            configuration: RegistryConfiguration(loginFiles: [path], credentialHelperDirectory: directory.path))
    }

    /// `u:p`
    private static let login = RegistryCredential.password(username: "u", password: "p")

    @Test(
        "Docker Hub's login is found under each name that it is kept by",
        arguments: [
            "https://index.docker.io/v1/", "index.docker.io", "index.docker.io/v1/", "docker.io",
            "registry-1.docker.io",
        ])
    func dockerHub(name: String) throws {
        let store = try store(#"{"auths":{"\#(name)":{"auth":"dTpw"}}}"#)
        #expect(try store.credential(for: "docker.io", repository: "library/nginx") == Self.login)
        #expect(try store.credential(for: "docker.example") == nil)
    }

    @Test("a helper is asked by the name that the login command gave it")
    func helpers() throws {
        // Has only what `docker login` and `podman login` store, and what was once stored by URL.
        try directory.write(
            "docker-credential-chunkdtest",
            """
            #!/bin/sh
            read -r name
            case "$name" in
            https://index.docker.io/v1/ | quay.example | https://old.example)
                echo "{\\"Username\\":\\"$name\\",\\"Secret\\":\\"s\\"}" ;;
            *) echo "credentials not found in native keychain"; exit 1 ;;
            esac
            """, mode: 0o755)
        let hub = RegistryCredential.password(username: "https://index.docker.io/v1/", password: "s")
        let all = try store(
            #"{"auths":{"https://index.docker.io/v1/":{},"https://old.example":{}},"credsStore":"chunkdtest"}"#)
        let found = try CredentialHelperTests.untilNotBusy { try all.credential(for: "docker.io") }
        #expect(found == hub)
        #expect(try all.credential(for: "quay.example") == .password(username: "quay.example", password: "s"))
        #expect(try all.credential(for: "old.example") == .password(username: "https://old.example", password: "s"))
        #expect(try all.credential(for: "other.example") == nil)
        for name in ["docker.io", "https://index.docker.io/v1/"] {
            #expect(try store(#"{"credHelpers":{"\#(name)":"chunkdtest"}}"#).credential(for: "docker.io") == hub)
        }
    }

    @Test("of entries for namespaces and repositories the closest is taken, and none is shown for another repository")
    func repositories() throws {
        func entry(_ name: String, _ user: String) -> String { #""\#(name)":{"username":"\#(user)","password":"p"}"# }
        let entries = [
            entry("r.example/team", "team"), entry("r.example/team/app", "app"), entry("r.example", "all"),
            entry("s.example/team", "only"),
        ].joined(separator: ",")
        let store = try store(#"{"auths":{\#(entries)}}"#)
        func user(_ registry: String, _ repository: String) throws -> String? {
            guard case .password(let user, _)? = try store.credential(for: registry, repository: repository) else {
                return nil
            }
            return user
        }
        #expect(try user("r.example", "team/app") == "app")
        #expect(try user("r.example", "team/app/sub") == "app")
        #expect(try user("r.example", "team/application") == "team")
        #expect(try user("r.example", "teams") == "all")
        #expect(try user("r.example", "") == "all")
        #expect(try user("s.example", "team/x") == "only")
        #expect(try user("s.example", "other") == nil)
    }

    @Test("the repository of a request is the one that it writes to, else reads from")
    func scopes() throws {
        let endpoint = try RegistryConfiguration().origin(of: "r.example")
        func repository(_ scopes: String...) -> String { TokenKey(endpoint: endpoint, scopes: scopes).login.repository }
        #expect(repository() == "")
        #expect(repository("repository:a/b:pull") == "a/b")
        #expect(repository("repository:a/b:pull", "repository:c:pull,push") == "c")
    }
}

/// A registry whose password changes, and the places in which this node may have it.
@Suite("Passwords that change", .timeLimit(.minutes(2))) struct LoginTests {
    enum Location: String, CaseIterable, Sendable {
        case passwordFile, directory, authFile, dockerConfig, helper
    }

    let directory: TemporaryDirectory
    let server: PythonServer
    private let digest = SHA256.hash([1])

    init() throws {
        directory = try TemporaryDirectory()
        server = try PythonServer.start(module: "password_registry", arguments: [try directory.write("server", "one")])
    }

    private func setServer(_ password: String) throws { try directory.write("server", password) }

    private func setNode(_ place: Location, _ password: String) throws {
        let entry = #"{"username":"u","password":"\#(password)"}"#
        switch place {
        case .passwordFile: try directory.write("password", password + "\n")
        case .directory:
            try directory.write("r/\(server.host)/username", "u")
            try directory.write("r/\(server.host)/password", password)
        case .authFile: try directory.write("r/\(server.host)/auth.json", entry)
        case .dockerConfig: try directory.write("config.json", #"{"auths":{"\#(server.host)":\#(entry)}}"#)
        case .helper:
            try directory.write("secret", password)
            try directory.write("config.json", #"{"credHelpers":{"\#(server.host)":"chunkdtest"}}"#)
        }
    }

    private func client(_ place: Location? = nil, mirrors: [String] = []) throws -> RegistryClient {
        if place == .helper {
            try directory.write(
                "docker-credential-chunkdtest",
                "#!/bin/sh\necho \"{\\\"Username\\\":\\\"u\\\",\\\"Secret\\\":\\\"$(cat \(directory.path)/secret)\\\"}\"\n",
                mode: 0o755)
        }
        var host = HostConfiguration(usesPlainHTTP: true, mirrors: mirrors)
        if place == .passwordFile {
            host.passwordFile = PasswordFile(username: "u", path: directory.path + "/password")
        }
        return RegistryClient(
            configuration: RegistryConfiguration(
                hosts: [server.host: host], loginFiles: [directory.path + "/config.json"],
                registriesDirectory: directory.path + "/r", credentialHelperDirectory: directory.path,
                retry: RetryPolicy(maxAttempts: 2, baseDelay: .milliseconds(5))))
    }

    private func read(_ client: RegistryClient) async throws {
        _ = try await client.blobRange(digest, of: Reference("\(server.host)/app"), range: 0..<4) { _ in .continue }
    }

    private func logins(_ how: String) -> Int {
        server.log.split(separator: "\n").filter { $0 == "LOGIN \(how)" }.count
    }

    @Test(
        "a new password is taken over without a restart, and a refused one is not shown again",
        arguments: Location.allCases)
    func change(place: Location) async throws {
        try setNode(place, "one")
        let client = try client(place)
        if place == .helper {
            // Another test's child may still have the script open for writing.
            #expect(await Wait.eventually(.seconds(20)) { (try? await read(client)) != nil })
        }
        try await read(client)
        #expect(logins("bad") == 0)

        try setServer("two")
        try setNode(place, "two")
        for _ in 0..<10 { try await read(client) }
        #expect(logins("bad") <= 1, "the old one was shown more than once")

        try setServer("three")
        let before = logins("bad")
        for _ in 0..<20 {
            do {
                try await read(client)
                Issue.record("read with the old password")
            } catch let error as RegistryError {
                #expect(error.code == .unauthorized)
                #expect(error.message.contains(directory.path), "it does not say where the password stands: \(error)")
                #expect(!error.message.contains("two"))
            }
        }
        #expect(logins("bad") - before == 1, "a refused login was repeated")

        // A helper is asked again after half a minute; files are looked at each second.
        guard place != .helper else { return await client.shutDown() }
        try setNode(place, "three")
        #expect(await Wait.eventually(.seconds(20)) { (try? await read(client)) != nil })
        // It was accepted once, so it is tried again after two seconds.
        #expect(logins("bad") - before <= 2)
        await client.shutDown()
    }

    @Test("a first login is used by the next request", arguments: [Location.directory, .authFile, .dockerConfig])
    func firstLogin(place: Location) async throws {
        let client = try client(place)
        await #expect(throws: RegistryError.self) { try await read(client) }
        try setNode(place, "one")
        try await read(client)
        await client.shutDown()
    }

    @Test("a login that was accepted before, and is refused for a moment, is used again soon")
    func aBadMoment() async throws {
        try setNode(.dockerConfig, "one")
        let client = try client()
        try await read(client)
        try setServer("two")
        do { try await read(client) } catch let error as RegistryError { #expect(error.mayPass, "\(error)") }
        try setServer("one")
        #expect(await Wait.eventually(.seconds(20)) { (try? await read(client)) != nil })
        #expect(logins("bad") == 1)
        await client.shutDown()
    }

    @Test("a password that worked without a challenge is waited for like any other")
    func acceptedUnasked() async throws {
        try setNode(.passwordFile, "one")
        let client = try client(.passwordFile)
        try await read(client)
        try setServer("two")
        try setNode(.passwordFile, "two")
        // The file is checked once a second.
        try await Task.sleep(for: .milliseconds(1100))
        try await read(client)
        #expect(logins("bad") == 0)
        try setServer("three")
        let error = await #expect(throws: RegistryError.self) { try await read(client) }
        #expect(error?.mayPass == true)
        await client.shutDown()
    }

    @Test("a token server is not shown a refused login again")
    func tokenServer() async throws {
        let registry = try RegistryFixture.start(auth: .token(lifetimeSeconds: 60))
        let client = RegistryClient(
            configuration: RegistryConfiguration(hosts: [
                registry.host: HostConfiguration(
                    usesPlainHTTP: true, credential: .password(username: "u", password: "wrong"))
            ]))
        for name in ["a", "b", "a", "c"] {
            do throws(RegistryError) {
                _ = try await client.manifest(try Self.reference("\(registry.host)/\(name):1"))
                Issue.record("let in")
            } catch {
                #expect(error.code == .unauthorized, "\(error)")
                #expect(error.message.contains("registries.\(registry.host)"))
            }
        }
        #expect(registry.tokenServerLog.split(separator: "\n").filter { $0.hasPrefix("TOKEN other") }.count == 1)
        await client.shutDown()
    }

    private static func reference(_ text: String) throws(RegistryError) -> Reference {
        do throws(OCISpecError) { return try Reference(text) } catch { throw RegistryError(.configuration, "\(error)") }
    }

    @Test("a mirror of a registry is not shown the registry's login, nor what it redirects to")
    func mirror() async throws {
        let mirror = try PythonServer.start(
            module: "password_registry", arguments: [try directory.write("mirror", "one")])
        try setNode(.directory, "one")
        let client = try client(mirrors: ["http://" + mirror.host])
        try await read(client)
        #expect(logins("good") > 0)
        #expect(mirror.log.contains("LOGIN none") && !mirror.log.contains("LOGIN good"))
        await client.shutDown()
    }

    @Test("a password file that is half-written takes nothing away")
    func halfWritten() async throws {
        try setNode(.dockerConfig, "one")
        let client = try client()
        try await read(client)
        try directory.write("config.json", #"{"auths":{"#)
        let end = ContinuousClock.now + .milliseconds(1500)
        while ContinuousClock.now < end { try await read(client) }
        await client.shutDown()
    }
}
