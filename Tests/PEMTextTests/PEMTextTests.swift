import ChunkCore
import Integrity
import PEMText
import Testing

@Suite("PEM files and distrusted keys") struct PEMTextTests {
    private static let block = "-----BEGIN CERTIFICATE-----\nMIIB\nAAAA\n-----END CERTIFICATE-----\n"
    private static let key = SHA256.hash([])
    private static let line = "distrust \(key)"

    private static func utf16(_ text: String) -> [UInt8] {
        [0xFF, 0xFE] + text.utf16.flatMap { [UInt8($0 & 255), UInt8($0 >> 8)] }
    }

    @Test(arguments: ["\r", "\r\r\n", "\n\n", " \t\n", "\n    ", "\u{A0}\n\u{FEFF}"])
    func blocksAreTheSameWithAnyLineEnds(end: String) {
        let saved = (Self.block + Self.block).replacing("\n", with: end)
        for bytes in [Array(saved.utf8), Self.utf16(saved)] {
            let text = PEMText(bytes)
            #expect(text.isConverted)
            #expect(text.certificates.map { String(decoding: $0, as: UTF8.self) } == [Self.block, Self.block])
        }
    }

    @Test func filesWithoutAFinalNewlineCanBeConcatenated() {
        let text = PEMText(Array((Self.block.dropLast() + Self.block.dropLast()).utf8))
        #expect(text.isConverted && text.bytes == Array((Self.block + Self.block).utf8))
    }

    @Test(arguments: [block, "# Né\n\n \(block.count)\n\(block)\n", block.replacing("\n", with: "\r\n"), "\r", ""])
    func whatOpenSSLReadsIsNotConverted(text: String) {
        #expect(!PEMText(Array(text.utf8)).isConverted && !PEMText(Array(text.dropLast().utf8)).isConverted)
    }

    @Test func aCertificateInACommentStaysThere() {
        let comment = "# " + Self.block.replacing("\n", with: "\n# ")
        #expect(AttestationAuthorities(pem: Array(comment.utf8)).count == 0)
    }

    @Test(arguments: [
        "distust \(key)", "\(key)", key.hex, "\(key.hex)  -", "- \(line)", "\"\(line)\"", "distrust: \(key)",
        "distrust=\(key)", "distrust\n\(key)", "trust \(key)", "// \(line)", key.hex.uppercased(), "revoke sha256:ab",
        "- distrust AB:CD", line + block, "-----BEGIN CERTIFICATE-----\n\(key.hex)\n-----END CERTIFICATE-----",
    ])
    func aMistypedLineDistrustsEveryKey(slip: String) {
        for text in [Self.block + slip, Self.block.dropLast() + slip, slip + "\n" + Self.block] {
            #expect(DistrustedKeys(pem: Array(text.utf8)).keys == nil, "\(text)")
            let authorities = AttestationAuthorities(pem: Array(text.utf8))
            #expect(authorities.count == 0 && authorities.problem?.hasPrefix("the line \"") == true)
        }
    }

    @Test func anAppendedLineCounts() {
        let files: [[UInt8]] = [
            Array((Self.block + Self.block.dropLast() + Self.line).utf8), Self.utf16(Self.block + Self.line),
            Self.utf16(Self.block) + Array("\(Self.line)\r\n".utf8), Array(Self.block.utf8) + Self.utf16(Self.line),
        ]
        for file in files {
            #expect(DistrustedKeys(pem: file).keys == [Self.key] && AttestationAuthorities(pem: file).problem == nil)
        }
    }

    @Test func descriptionsOfCertificatesNameNoKey() {
        let text = """
            # \(Self.key)
            Signature Algorithm: ecdsa-with-SHA256, sha256WithRSAEncryption
            SHA256: \(String(repeating: "AB:", count: 31))AB
            serial=\(Self.key.hex.prefix(40))
            \(Self.block.replacing("AAAA", with: "12" + String(repeating: "A", count: 62)))
            """
        #expect(
            DistrustedKeys(pem: Array(text.utf8)).keys == [] && AttestationAuthorities(pem: Array(text.utf8)).count == 1
        )
    }
}
