import ChunkCore
import Testing

@Suite struct TextFileTests {
    private static let text: String = "# rack 4\nnode-1\n\nnode-2 4710 # spare\n"

    private static let variants: [[UInt8]] = [
        Array(text.utf8), Array(("\u{FEFF}" + text).utf8), Array(text.dropLast().utf8),
        Array(text.replacing("\n", with: "\r\n").utf8), Array(text.replacing("\n", with: "\r").utf8),
        Array(text.replacing("\n", with: " \t\n  ").utf8), Array(text.replacing(" ", with: "\u{A0}").utf8),
        Array(text.replacing("node-2", with: "\u{FEFF}node-2").utf8), Array(text.utf8) + [35, 0xE4, 10],
        ("\u{FEFF}" + text).utf16.flatMap { [UInt8($0 & 0xFF), UInt8($0 >> 8)] },
        ("\u{FEFF}" + text).utf16.flatMap { [UInt8($0 >> 8), UInt8($0 & 0xFF)] },
    ]

    @Test(arguments: variants)
    func everyWayToSaveAFileGivesTheSameLines(bytes: [UInt8]) {
        let lines: [TextFile.Line] = TextFile(bytes).lines
        #expect(lines.map(\.words) == [["node-1"], ["node-2", "4710"]])
        #expect(lines.map(\.number) == [2, 4])
    }

    @Test(arguments: [
        ("word", "word"), ("\u{FEFF}word\r\n", "word"), ("\nword\n  \n\n", "word"), (" a #b \n", " a #b "),
        ("{\n  \"key\": 1\n}\n", "{\n  \"key\": 1\n}"), ("", ""), (" \r\n", ""),
    ])
    func aValueKeepsAllThatMayBePartOfASecret(text: String, value: String) {
        #expect(TextFile(Array(text.utf8)).value == value)
    }

    @Test func aTrimmedValueHasNoSpacesAroundIt() {
        #expect(TextFile(Array("\u{FEFF} a b\t\r\n".utf8)).trimmedValue == "a b")
    }
}
