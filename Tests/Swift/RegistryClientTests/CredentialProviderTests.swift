import LinuxSystem
import OCISpec
import TestSupport
import Testing

@testable import RegistryClient

@Suite("The kubelet's credential providers", .serialized, .timeLimit(.minutes(2))) struct CredentialProviderTests {
    let directory: TemporaryDirectory

    /// The plugin is the shell, and its script is an argument. A script that was just written may not be executable yet
    /// while another test's child has it open.
    static func config(_ pattern: String, script: String = "/none", version: String = "v1") -> String {
        """
        apiVersion: kubelet.config.k8s.io/\(version)
        kind: CredentialProviderConfig
        providers:
          - name: needs-token
            apiVersion: credentialprovider.kubelet.k8s.io/v1
            matchImages: ["\(pattern)"]
            defaultCacheDuration: 1h
            tokenAttributes: {serviceAccountTokenAudience: a, requireServiceAccount: true}
          - name: sh
            apiVersion: credentialprovider.kubelet.k8s.io/\(version)
            matchImages:
              - "\(pattern)"
            defaultCacheDuration: "12h"
            args: [\(script), argument]
            env:
              - {name: VARIABLE, value: value}
        """
    }

    static func response(_ key: String, _ password: String, type: String = "Registry", version: String = "v1") -> String
    {
        #"{"apiVersion":"credentialprovider.kubelet.k8s.io/\#(version)","kind":"CredentialProviderResponse","#
            + #""cacheKeyType":"\#(type)","auth":{"\#(key)":{"username":"u","password":"\#(password)"}}}"#
    }

    init() throws {
        directory = try TemporaryDirectory()
        try directory.write("plugin", "cd \(directory.path); echo \"$1 $VARIABLE $(cat)\" >>runs; cat response\n")
    }

    private var runs: [Substring] { TemporaryDirectory.text(of: directory.path + "/runs").split(separator: "\n") }

    private func configure(_ pattern: String, version: String = "v1", file: String = "config") throws {
        try directory.write(file, Self.config(pattern, script: directory.path + "/plugin", version: version))
    }

    private func providers(timeout: Duration = .seconds(20)) -> CredentialProviders {
        CredentialProviders(configPath: directory.path + "/config", binDirectory: "/bin", timeout: timeout)
    }

    @Test(
        "images match as the kubelet documents it",
        arguments: [
            ("*.azurecr.io", "a.azurecr.io/app", true), ("*.io", "a.k8s.io/app", false), ("k8s.*", "k8s.io/app", true),
            ("app*.k8s.io", "app1.k8s.io/a", true), ("*.dkr.ecr.*.example", "1.dkr.ecr.eu.example/a", true),
            ("r.io:8080/path", "r.io:8080/path/a", true), ("r.io:8080/path", "r.io:8080/other", false),
            ("r.io:8080", "r.io/a", false), ("r.io", "r.io:8080/a", false), ("r.io", "r.io.example/a", false),
            ("https://index.docker.io/v1/", "docker.io/library/a", true), ("[::1]:5000", "[::1]:5000/a", true),
        ])
    func matching(pattern: String, image: String, matches: Bool) {
        #expect(ImagePattern(pattern)?.matches(image) == matches)
    }

    @Test("the plugin gets its arguments, variables and request", arguments: ["v1", "v1beta1", "v1alpha1"])
    func exchange(version: String) async throws {
        try configure("*.example", version: version)
        try directory.write("response", Self.response("r.example", "one", version: version))
        let providers: CredentialProviders = providers()
        #expect(await providers.credentials(for: "r.other/app") == nil)
        #expect(await providers.credentials(for: "r.example/app") == [.user("one")])
        #expect(
            runs == [
                #"argument value {"apiVersion":"credentialprovider.kubelet.k8s.io/\#(version)","kind":"CredentialProviderRequest","image":"r.example/app"}"#
            ])
        #expect(await providers.problems() == [])
    }

    @Test("answers are cached by their key type", arguments: [("Image", 3), ("Registry", 2), ("Global", 1)])
    func caching(type: String, expected: Int) async throws {
        try configure("*.example")
        try directory.write("response", Self.response("*.example", "one", type: type))
        let providers: CredentialProviders = providers()
        await withTaskGroup(of: Void.self) { group in
            for name in ["a.example/a", "a.example/a", "a.example/b", "b.example/a", "a.example/a"] {
                group.addTask { #expect(await providers.credentials(for: name) == [.user("one")]) }
            }
        }
        #expect(runs.count == expected)
    }

    @Test("a response's cacheDuration overrides the default, and specific keys come first") func expiry() async throws {
        try configure("*.example")
        try directory.write(
            "response",
            Self.response("*.example", "glob").replacing(
                #""auth":{"#, with: #""cacheDuration":"0s","auth":{"r.example/a":{"username":"u","password":"exact"},"#)
        )
        let providers: CredentialProviders = providers()
        #expect(await providers.credentials(for: "r.example/a") == [.user("exact"), .user("glob")])
        try directory.write("response", Self.response("*.example", "new"))
        #expect(
            await Wait.eventually(.seconds(20)) { await providers.credentials(for: "r.example/a") == [.user("new")] })
    }

    @Test("a directory of YAML and JSON files may appear and change") func files() async throws {
        try directory.write("response", Self.response("*.example", "one"))
        let providers: CredentialProviders = providers()
        #expect(await providers.credentials(for: "a.example/app") == nil)
        #expect(await providers.problems() == [])
        try directory.write("config/notes.txt", "[")
        try configure("a.example", file: "config/a.yaml")
        #expect(
            await Wait.eventually(.seconds(20)) { await providers.credentials(for: "a.example/app") == [.user("one")] })
        try directory.write(
            "config/b.json",
            """
            {
            \t"apiVersion": "kubelet.config.k8s.io/v1", "kind": "CredentialProviderConfig",
            \t"providers": [{"name": "cat", "matchImages": ["b.example"], "defaultCacheDuration": "1m", "env": null,
            \t\t"apiVersion": "credentialprovider.kubelet.k8s.io/v1", "args": ["\(directory.path)/response"]}]
            }
            """)
        #expect(
            await Wait.eventually(.seconds(20)) { await providers.credentials(for: "b.example/app") == [.user("one")] })
        try directory.write("config/b.json", "{")
        #expect(await Wait.eventually(.seconds(20)) { await providers.problems().count == 1 })
        #expect(await providers.credentials(for: "b.example/app") == [.user("one")])
    }

    @Test(
        "a plugin that fails is reported without its output",
        arguments: [
            ("echo secret; exit 3", "exited with status 3"), ("echo secret", "valid CredentialProviderResponse"),
            ("exec yes secret", "wrote more than"), ("exec tail -f /dev/null", "took longer than"),
        ])
    func failure(script: String, reason: String) async throws {
        try configure("r.example")
        try directory.write("plugin", script)
        // Only plugins that never exit get a short timeout.
        let providers: CredentialProviders = providers(timeout: .seconds(script.hasPrefix("exec") ? 3 : 30))
        #expect(await providers.credentials(for: "r.example/app") == [])
        let problem: String = try #require(await providers.problems().first)
        #expect(problem.contains(reason) && !problem.contains("secret"))
    }

    @Test("a plugin runs only when credentials are needed, and again when they expire", arguments: [401, 403])
    func renewal(status: Int) async throws {
        let server: FakeRegistry = try FakeRegistry(accepting: "none")
        try configure(server.host)
        var configuration: RegistryConfiguration = RegistryConfiguration(
            hosts: [server.host: HostConfiguration(usesPlainHTTP: true)])
        configuration.providers = providers()
        configuration.pullCredentials = PullCredentialStore(.memory, directory: directory.path)
        let name: String = "\(server.host)/app"
        try await RegistryClient.with(configuration) { (client: RegistryClient) async throws in
            #expect(try await client.readError(name) == nil)
            #expect(runs == [])
            await client.pullCredentials?.store(.user("expired"), for: try Reference(name))
            for (number, password) in ["one", "two"].enumerated() {
                try server.accept([password], otherwise: status)
                try directory.write("response", Self.response(server.host, password))
                for _ in 0..<3 { #expect(try await client.readError(name) == nil) }
                #expect(runs.count == number + 1)
            }
            let caller: RegistryClient = RegistryClient(client, showing: .given(nil, registry: server.host))
            #expect(try await caller.readError(name)?.code == .unauthorized)
        }
    }

    @Test("configurations and responses that are malformed or beyond a limit are refused") func limits() throws {
        let valid: String = Self.config("r.example")
        for text in [
            valid.replacing("name: sh", with: "name: ../sh"), valid.replacing("12h", with: "soon"),
            valid.replacing("io/v1", with: "io/v2"), valid.replacing("kind: C", with: "kind: X"),
            valid + "\n#" + String(repeating: "a", count: CredentialProvider.maxBytes),
            valid.replacing("argument", with: String(repeating: "a,", count: CredentialProvider.maxItems)),
            Self.config(String(repeating: "a", count: ImagePattern.maxLength + 1)),
            String(repeating: "[", count: 60_000), String(repeating: "- ", count: 30_000),
        ] { #expect(throws: RegistryError.self) { try CredentialProvider.parse(Array(text.utf8)) } }
        let provider: CredentialProvider = try #require(try CredentialProvider.parse(Array(valid.utf8)).first)
        let many: String = (0..<ProviderResponse.maxEntries).map { "\"r\($0)\":{}," }.joined()
        for text in [
            Self.response("r", "p", type: "Other"), Self.response("r", "p", version: "v1beta1"),
            Self.response("r", "p").replacing(#""auth":{"#, with: #""auth":{"# + many),
            Self.response("r", "p").replacing(#""auth""#, with: #""cacheDuration":"soon","auth""#),
        ] { #expect(throws: RegistryError.self) { try ProviderResponse(Array(text.utf8), from: provider) } }
    }

    @Test("mutated configurations and responses are refused or stay within their rules") func mutations() throws {
        let valid: String = Self.config("*.example")
        var accepted: Int = 0
        forEachMutation(of: valid, count: 1000) { bytes in
            for provider in (try? CredentialProvider.parse(bytes)) ?? [] {
                accepted += 1
                #expect(!provider.name.contains("/") && !provider.apiVersion.contains("\""))
                #expect(!provider.patterns.contains { $0.matches("a.b.c.d.other:1/app") })
            }
        }
        #expect(accepted > 0)
        let provider: CredentialProvider = try #require(try CredentialProvider.parse(Array(valid.utf8)).first)
        forEachMutation(of: Self.response("r.example", "one")) { bytes in
            let response: ProviderResponse? = try? ProviderResponse(bytes, from: provider)
            #expect(response?.credentials(for: "a.b.c.d.other:1/app") ?? [] == [])
        }
    }
}
