import Testing

@testable import Settings

@Suite struct SettingsAdditionTests {
    private func adding(to text: String) throws -> [UInt8] {
        try SettingsAddition.adding([("zone", "it's #1")], section: "cluster", to: Array(text.utf8), file: "c.yaml")
    }

    @Test(arguments: [
        "", "# only a comment", "---\n", "\u{FEFF}runDir: /a\r\n", "cluster:\n", "cluster: {seeds: a}\nrunDir: /a",
        "cluster:\n  zone: \"it's #1\"\n",
    ])
    func theTextStaysAndTheSettingApplies(text: String) throws {
        let result: [UInt8] = try adding(to: text)
        #expect(result.starts(with: text.utf8))
        #expect(try loaded(result).cluster.zone == "it's #1")
    }

    @Test(arguments: ["cluster: {zone: b}", #"{"runDir": "/a"}"#, "runDir: /a\n...\n", "  runDir: /a\n"])
    func whatCannotBeAppendedToIsRefusedWithWhatToWrite(text: String) {
        let error: SettingsError? = #expect(throws: SettingsError.self) { try adding(to: text) }
        #expect(error?.message.contains("'it''s #1'") == true)
    }
}
