import RegistryClient
import Settings
import Testing

@Suite struct HubSettingsTests {
    private func load(_ environment: [String: String]) throws -> AgentSettings {
        try SettingsLoader(environment: environment, defaultFile: "/nonexistent").load()
    }

    @Test func theEnvironmentsTokenStaysWithItsEndpoint() throws {
        var environment = ["HF_ENDPOINT": "https://a.test", "HF_TOKEN": "hf_secret"]
        var hub = try load(environment).registryConfiguration(userAgent: "a", keeping: nil).hub
        #expect(hub.endpoint == "https://a.test" && hub.token != nil)
        let printed = "\(try load(environment))"
        #expect(!printed.contains("hf_secret"))
        environment["CHUNKD_HUB_ENDPOINT"] = "https://b.test"
        hub = try load(environment).registryConfiguration(userAgent: "a", keeping: nil).hub
        #expect(hub.endpoint == "https://b.test" && hub.token == nil)
    }

    @Test(arguments: [("https://a.test/", true), ("https://b.test", false), ("", false)])
    func aCommandUsesTheNodesTokenOnlyAtTheNodesEndpoint(configured: String, isUsed: Bool) throws {
        let environment = [
            "CHUNKD_HUB_ENDPOINT": configured, "CHUNKD_HUB_TOKEN_FILE": "/nonexistent", "HF_ENDPOINT": "https://a.test",
        ]
        var configuration = try load(environment).registryConfiguration(userAgent: "a")
        configuration.useHub(environment: environment)
        #expect(configuration.hub.isEndpoint("https://a.test"))
        #expect((configuration.hub.token != nil) == isUsed)
    }

    @Test func invalidValuesAreRefused() {
        #expect(throws: SettingsError.self) { try load(["CHUNKD_HUB_ENDPOINT": "hub.test"]) }
        #expect(throws: SettingsError.self) { try load(["CHUNKD_INDEXER_REPOSITORY": "hf://o/m"]) }
    }
}
