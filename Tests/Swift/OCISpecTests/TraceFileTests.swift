import OCISpec
import Testing

@Suite struct TraceFileTests {
    private let text: String = """
        chunkd-trace 1.0
        image sha256:\(String(repeating: "a", count: 64))
        blob sha256:\(String(repeating: "b", count: 64)) 6
        runs 1
        0 1 5

        """

    @Test(arguments: [
        ("\n", "\r\n"), ("\n", " \n\n"), (" ", "\t"), ("chunkd", "\u{FEFF}# start\nchunkd"), ("5\n", "5"),
    ])
    func aTraceThatWasSavedAgainIsTheSame(old: String, new: String) throws {
        let saved: AccessTrace = try AccessTrace(file: Array(text.replacing(old, with: new).utf8))
        #expect(try saved == AccessTrace(decoding: Array(text.utf8)))
    }

    @Test func aMistakeIsReportedWithTheLineOfTheFile() {
        let bytes: [UInt8] = Array(("# start\n\n" + text.replacing("runs", with: "rums")).utf8)
        #expect(#expect(throws: OCISpecError.self) { try AccessTrace(file: bytes) }?.message.contains("line 6") == true)
    }
}
