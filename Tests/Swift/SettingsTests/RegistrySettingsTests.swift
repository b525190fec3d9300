import RegistryClient
import Settings
import Testing

@Suite("Settings for registries") struct RegistrySettingsTests {
    private func load(_ environment: [String: String]) throws -> AgentSettings {
        try SettingsLoader(environment: environment, defaultFile: "/nonexistent").load()
    }

    @Test("an empty no_proxy does not hide NO_PROXY") func emptyVariable() throws {
        #expect(try load(["no_proxy": "", "NO_PROXY": "a.example"]).proxy.noProxy == "a.example")
        #expect(try load(["no_proxy": "b.example", "NO_PROXY": "a.example"]).proxy.noProxy == "b.example")
    }

    @Test("mirror.registries accepts *, but no other pattern") func everyRegistry() throws {
        #expect(try load(["CHUNKD_MIRROR_REGISTRIES": "*,docker.io"]).mirror.registries == ["*", "docker.io"])
        #expect(throws: SettingsError.self) { try load(["CHUNKD_MIRROR_REGISTRIES": "*.example"]) }
    }

    @Test("a reload keeps the agent's credentials, and commands never get them") func reload() throws {
        let settings: AgentSettings = try load(["CHUNKD_CREDENTIALS_FROM_PULLS": "memory"])
        let first: RegistryConfiguration = try settings.registryConfiguration(userAgent: "a", keeping: nil)
        let second: RegistryConfiguration = try settings.registryConfiguration(userAgent: "a", keeping: first)
        #expect(first.pullCredentials != nil && second.pullCredentials === first.pullCredentials)
        #expect(try settings.registryConfiguration(userAgent: "a").pullCredentials == nil)
    }
}
