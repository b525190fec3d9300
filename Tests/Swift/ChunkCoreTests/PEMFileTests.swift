import ChunkCore
import Testing

@Suite struct PEMFileTests {
    private static let block = "-----BEGIN CERTIFICATE-----\nMIIB\nAAAA\n-----END CERTIFICATE-----\n"
    private static let pair = block + block

    private static let readable: [String] = [
        pair, String(pair.dropLast()), pair.replacing("\n", with: "\r\n"), pair.replacing("\n", with: " \t\n"),
        "\u{FEFF}\(block)\u{FEFF}\(block)", "# Né\n\n subject=a\n\(block)\n\(block)",
        "\(pair)# -----BEGIN CERTIFICATE-----\n", "\(pair)-----END-----\n",
    ]

    private static let refused: [(String, String)] = [
        (pair.replacing("\n", with: "\r"), "line 1 ends with CR alone"),
        ("\(block)# note\r\(block)", "line 5 ends with CR alone"),
        (pair.replacing("\n", with: "\n\n"), "line 2 is an empty line inside a certificate"),
        ("\(block)  \(block)", "line 5 is indented"), ("\(block)\u{A0}\(block)", "line 5 has more or less"),
        ("\(block.dropLast())\(block)", "line 4 has more or less"),
        (block.replacing("\n", with: " "), "line 1 has more or less"),
        ("\(block)\n\u{FEFF}\(block)", "line 6 starts with a byte order mark"),
        ("\(block)\(block.prefix(33))", "line 5 begins a block that has no END line"),
        ("\(block.prefix(33))\(block)", "line 1 begins a block that has no END line"),
        ("\(block)\(block.dropFirst())", "line 8 ends a block that has no BEGIN line"),
        ("\(block)-\0-\0", "it has NUL bytes"),
        (block.replacing(" ", with: "\u{A0}"), "line 1 has a no-break space"),
        (block + block.replacing(" ", with: "\t"), "line 5 has a no-break space, a tab"),
        (block.replacing("-----END", with: "\u{FEFF}-----END"), "line 4 starts with a byte order mark"),
        (block.replacing("AAAA", with: "\u{FEFF}AAAA"), "line 3 starts with a byte order mark"),
        (block.replacing("AAAA", with: "\u{A0}AAAA"), "line 3 has a no-break space"),
    ]

    @Test(arguments: readable) func whatOpenSSLReadsHasNoProblem(text: String) {
        let file = PEMFile(Array(text.utf8))
        #expect(file.problem == nil)
        #expect(file.certificates.map { String(decoding: $0, as: UTF8.self) } == [Self.block, Self.block])
    }

    @Test(arguments: refused) func whatOpenSSLWouldLoseIsNamed(text: String, cause: String) {
        let problem: String = PEMFile(Array(text.utf8)).problem ?? ""
        #expect(problem.hasPrefix(cause), "\(problem)")
    }

    @Test func filesWithAMarkAndWithoutAFinalLineEndCanBeJoined() {
        #expect(PEMFile(Array("\u{FEFF}\(Self.block.dropLast())".utf8)).bytes == Array(Self.block.utf8))
        #expect(PEMFile([]).bytes.isEmpty)
    }
}
