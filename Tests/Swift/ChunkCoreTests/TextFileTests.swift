import ChunkCore
import Testing

@Suite struct TextFileTests {
    private static let text: String = "# rack 4\nnode-1\n\nnode-2 4710 # spare\n"

    private static let variants: [[UInt8]] = [
        Array(text.utf8), Array(("\u{FEFF}" + text).utf8), Array(text.dropLast().utf8),
        Array(text.replacing("\n", with: "\r\n").utf8), Array(text.replacing("\n", with: "\r").utf8),
        Array(text.replacing("\n", with: " \t\n  ").utf8), Array(text.replacing(" ", with: "\u{A0}").utf8),
        Array(text.replacing("node-2", with: "\u{FEFF}node-2").utf8),
    ]

    @Test(arguments: variants)
    func everyWayToSaveAFileGivesTheSameLines(bytes: [UInt8]) throws {
        let lines: [TextFile.Line] = try TextFile(bytes).lines
        #expect(lines.map(\.words) == [["node-1"], ["node-2", "4710"]])
        #expect(lines.map(\.number) == [2, 4])
    }

    @Test func otherEncodingsAreRefusedWithTheCause() {
        func cause(_ bytes: [UInt8]) -> String {
            #expect(throws: TextFile.EncodingError.self) { try TextFile(bytes) }?.description ?? ""
        }
        let plain = Array(Self.text.utf8)
        let wide: [UInt8] = plain.flatMap { [$0, 0] }
        let littleEndian: [UInt8] = [0xFF, 0xFE] + wide
        let bigEndian: [UInt8] = [0xFE, 0xFF, 0] + wide.dropLast()
        for bytes in [littleEndian, bigEndian, wide, plain + wide, plain + [0]] {
            #expect(cause(bytes).contains("NUL bytes, as UTF-16"))
        }
        #expect(cause(plain + [35, 0xE4, 10]).contains("not valid UTF-8"))
    }

    @Test(arguments: [
        ("word", "word"), ("\u{FEFF}word\r\n", "word"), ("\nword\n  \n\n", "word"), (" a #b \n", " a #b "),
        ("{\n  \"key\": 1\n}\n", "{\n  \"key\": 1\n}"), ("", ""), (" \r\n", ""),
    ])
    func aValueKeepsAllThatMayBePartOfASecret(text: String, value: String) throws {
        #expect(try TextFile(Array(text.utf8)).value == value && TextFile(text: text).value == value)
    }

    @Test func aTrimmedValueHasNoSpacesAroundIt() {
        #expect(TextFile(text: "\u{FEFF} a b\t\r\n").trimmedValue == "a b")
    }
}
