import ChunkCore
import ImageFormat
import TestSupport
import Testing

@Suite("Numbers in pax headers are read as Go reads them, up to the stated limits")
struct PaxNumberTests {
    private func entry(_ records: [(String, String)], data: [UInt8] = []) throws -> LayerEntry {
        var archive: TarArchive = TarArchive()
        archive.add("a", .file, data, pax: records)
        return try #require(try SplitLayer(archive.whole).entries.first)
    }

    private func refusal(_ records: [(String, String)], data: [UInt8] = []) -> LayerError? {
        #expect(throws: LayerError.self) { try entry(records, data: data) }
    }

    @Test func signsAndLeadingZeros() throws {
        let zeros: String = String(repeating: "0", count: 30)
        let found: LayerEntry = try entry(
            [("size", zeros + "2"), ("uid", "-2"), ("gid", "+" + zeros + "7"), ("mtime", zeros + "5.5")], data: [1, 2])
        #expect(
            found.attributes == .init(permissions: 0o644, uid: .max - 1, gid: 7, seconds: 5, nanoseconds: 500_000_000))
        guard case .file(let size, _) = found.kind else { return #expect(Bool(false), "not a file") }
        #expect(size == 2)
        #expect(try entry([("mtime", "\(Int64.max)")]).attributes.seconds == 0)
    }

    @Test func numbersThatDoNotFit() {
        for text in ["9223372036854775808", "18446744073709551617", "+", "-", "--1"] {
            #expect(refusal([("uid", text)])?.code == .invalidArchive, "\(text)")
        }
        for text in ["4294967296", "-2147483649"] { #expect(refusal([("gid", text)])?.code == .unsupported, "\(text)") }
        #expect(refusal([("size", "\(Int64.max)")])?.code == .limitExceeded)
        #expect(refusal([("GNU.sparse.map", "0,0"), ("GNU.sparse.size", "\(Int64.max)")])?.code == .limitExceeded)
    }

    @Test func piecesOfASparseFile() throws {
        func map(_ text: String) -> [UInt8] { Array(text.utf8) + repeatElement(0, count: 512 - text.utf8.count % 512) }
        let records: [(String, String)] = [("GNU.sparse.major", "1"), ("GNU.sparse.minor", "0")]
        let many: [UInt8] = map("40000\n" + String(repeating: "0\n", count: 80_000))
        #expect(try entry(records, data: many).path == Array("a".utf8))
        let error: LayerError? = refusal(records, data: map("262145\n"))
        #expect(error?.code == .limitExceeded && error?.message.contains("'a' has 262145 pieces") == true)
    }

    @Test func theMostEntriesFitTheHeaderLimitWithAPaxHeaderEach() {
        var archive: TarArchive = TarArchive()
        archive.add("a", .file, [1], pax: [("mtime", "1.5")])
        #expect(UInt64(archive.bytes.count * TarParser.maxEntries) <= Limits.maxLayerHeaders)
    }

    @Test func headersBeyondTheLimitAreRefused() throws {
        var parser: TarParser = TarParser()
        // Everything behind the end mark counts as headers.
        let zeros: [UInt8] = [UInt8](repeating: 0, count: 1 << 20)
        for _ in 0..<Limits.maxLayerHeaders >> 20 {
            try zeros.withUnsafeBytes { try parser.read(headers: $0) { _ in } }
        }
        let error = #expect(throws: LayerError.self) {
            try zeros.withUnsafeBytes { try parser.read(headers: $0) { _ in } }
        }
        #expect(error?.code == .limitExceeded)
    }
}
