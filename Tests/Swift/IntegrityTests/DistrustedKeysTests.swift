import ChunkCore
import Integrity
import Testing

@Suite("The file of indexer CAs") struct DistrustedKeysTests {
    private static let block = """
        -----BEGIN CERTIFICATE-----
        MIIBbDCCARKgAwIBAgITNGqb2B9wZlGUuYizexesk3V1azAKBggqhkjOPQQDAjAM
        MQowCAYDVQQDDAFhMB4XDTI3MDEwNTIwNDMzMFoXDTI3MDIwNDIwNDMzMFowDDEK
        MAgGA1UEAwwBYTBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABLApS2k+5mkHfJBx
        6zMcKtbyqn1b/2LCLX8EMfSfarNF7+YBXNLReifs5D+GTAlMb7kpD6c5JEDtTReP
        vRKSbBajUzBRMB0GA1UdDgQWBBQ42pBjWSaOr3qA+zFjTKVXe6L+tTAfBgNVHSME
        GDAWgBQ42pBjWSaOr3qA+zFjTKVXe6L+tTAPBgNVHRMBAf8EBTADAQH/MAoGCCqG
        SM49BAMCA0gAMEUCIQC+Y5WmJaoLfSdrzqxbHZm5LV1ihZtlWnlPXL+ShpxbMgIg
        Zo25pKG32mcVMvkqZre/2WOHDJlFF/P8e2b3p+jMGiI=
        -----END CERTIFICATE-----

        """
    private static let key = SHA256.hash([])
    private static let line = "distrust \(key)"

    private static func utf16(_ text: String) -> [UInt8] { text.utf8.flatMap { [$0, 0] } }

    @Test func aCertificateInACommentStaysThere() {
        let comment = "# " + Self.block.replacing("\n", with: "\n# ")
        #expect(AttestationAuthorities(pem: Array(comment.utf8)).count == 0)
    }

    @Test func noCertificateIsLostSilently() {
        let damaged = Self.block.replacing("\nMII", with: "\nAAA")
        for (second, cause) in [(" " + Self.block, "is indented"), (damaged, "certificate 2 is damaged")] {
            let authorities = AttestationAuthorities(pem: Array((Self.block + second + Self.block).utf8))
            #expect(authorities.count == 0 && authorities.problem?.contains(cause) == true)
        }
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

    @Test(arguments: ["\n", "\r\n"], ["", "\u{FEFF}"]) func anAppendedLineCounts(end: String, mark: String) {
        let text = "\(mark)\(Self.block)\(mark)\(Self.block)\(mark)\(Self.line)\n"
        let file = Array(text.replacing("\n", with: end).utf8)
        #expect(DistrustedKeys(pem: file).keys == [Self.key] && AttestationAuthorities(pem: file).count == 2)
    }

    @Test func aLineThatCannotBeReadDistrustsEveryKey() {
        let mark: [UInt8] = [0xFF, 0xFE]
        let (block, line) = (Array(Self.block.utf8), Array(Self.line.utf8))
        let (wideBlock, wideLine) = (Self.utf16(Self.block), Self.utf16(Self.line))
        let files: [(parts: [[UInt8]], cause: String)] = [
            ([mark, wideBlock, wideLine], "UTF-16"), ([mark, wideBlock, line], "UTF-16"),
            ([block, mark, wideLine], "UTF-16"), ([block, wideLine], "UTF-16"),
            ([block, [0xA0], line], "not valid UTF-8"), ([Array(block.dropLast()), line], "is not `distrust"),
        ]
        for (parts, cause) in files {
            let file = Array(parts.joined())
            #expect(DistrustedKeys(pem: file).keys == nil)
            #expect(AttestationAuthorities(pem: file).problem?.contains(cause) == true)
        }
    }

    @Test func descriptionsOfCertificatesNameNoKey() {
        let text = """
            # \(Self.key)
            Signature Algorithm: ecdsa-with-SHA256, sha256WithRSAEncryption
            SHA256: \(String(repeating: "AB:", count: 31))AB
            serial=\(Self.key.hex.prefix(40))
            12\(String(repeating: "A", count: 62))
            \(Self.block)
            """
        let file = Array(text.utf8)
        #expect(DistrustedKeys(pem: file).keys == [] && AttestationAuthorities(pem: file).count == 1)
    }
}
