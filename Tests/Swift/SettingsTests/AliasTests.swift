import Testing

@testable import Settings

@Suite("Aliases in YAML files", .timeLimit(.minutes(1))) struct AliasTests {
    /// `*a11` stands for 8¹² words.
    private let anchors: String =
        "x-0: &a0 [x,x,x,x,x,x,x,x]\n"
        + (1...11).map { "x-\($0): &a\($0) [" + String(repeating: "*a\($0 - 1),", count: 8) + "]\n" }.joined()

    @Test(arguments: ["{*a11 : 1}", "{[*a11]: 1}", "{? {a: *a11} : 1}", "[*a11:1]", "[{*a11 : 1}, 'unclosed"])
    func aKeyThatMultipliesIsRefused(value: String) {
        let error = #expect(throws: SettingsError.self) { try YAMLDocument(anchors + "x-key: \(value)", file: "f") }
        #expect(error.map { "\($0)".contains("f:13") } == true)
    }

    @Test func otherAliasesAndAsterisksKeepTheirMeaning() throws {
        let text = "x-word: &word images\nx-list: &list ['hf://o/m?include=*.json']\npreheat: {*word : *list}\n"
        #expect(try YAMLDocument(anchors + text, file: "f").preheat.count == 1)
    }
}
