import ChunkCore
import ImageFormat
import TestSupport
import Testing

@Suite("Headers are read as containerd reads them, and hostile ones are refused")
struct TarParserTests {
    /// The only entry of an archive.
    private func entry(_ fill: (inout TarArchive) -> Void) throws -> LayerEntry {
        var archive = TarArchive()
        fill(&archive)
        return try #require(try SplitLayer(archive.whole).entries.last)
    }

    /// Reads headers whose data is nowhere, and returns the reason for a refusal.
    private func refusal(_ headers: [UInt8]) -> LayerError.Code? {
        do {
            try Self.read(headers)
            return nil
        } catch { return (error as? LayerError)?.code }
    }

    @discardableResult
    private static func read(_ headers: [UInt8]) throws -> [LayerEntry] {
        var parser = TarParser()
        var entries: [LayerEntry] = []
        try headers.withUnsafeBytes { try parser.read(headers: $0) { entries.append($0) } }
        try parser.checkEnd()
        return entries
    }

    /// One header with a changed field and the right checksum.
    private func header(_ field: Int, _ bytes: [UInt8], _ change: (inout TarArchive) -> Void = { $0.add("a") })
        -> [UInt8]
    {
        var archive = TarArchive()
        change(&archive)
        var block = archive.bytes
        let start = block.count - 512
        block.replaceSubrange(start + field..<start + field + bytes.count, with: bytes)
        TarArchive.sign(&block, at: start)
        return block
    }

    // MARK: - Values

    @Test func timesBefore1970AreZero() throws {
        for time in ["-1", "-0.5", "-1.5", "9223372037", "99999999999"] {
            let attributes = try entry { $0.add("a", pax: [("mtime", time)]) }.attributes
            #expect(attributes.seconds == 0 && attributes.nanoseconds == 0, "\(time)")
        }
        let late = try entry { $0.add("a", pax: [("mtime", "9223372036.0123456789")]) }.attributes
        #expect(late.seconds == 9_223_372_036 && late.nanoseconds == 12_345_678)
        let before = try Self.read(header(136, [UInt8](repeating: 0xFF, count: 12)))
        #expect(before[0].attributes.seconds == 0)
    }

    @Test func ownersHave32Bits() throws {
        let attributes = try entry { $0.add("a", pax: [("uid", "2147483642"), ("gid", "4294967294")]) }.attributes
        #expect(attributes.uid == 2_147_483_642 && attributes.gid == 4_294_967_294)
        let binary = try Self.read(header(108, [0x80, 0, 0, 0, 0xFF, 0xFF, 0xFF, 0xFE]))
        #expect(binary[0].attributes.uid == 4_294_967_294)
        #expect(try Self.read(header(108, [0x80, 0, 0, 0, 0xFF, 0xFF, 0xFF, 0xFF]))[0].attributes.uid == .max)
        let signed = try Self.read(header(108, [UInt8](repeating: 0xFF, count: 7) + [0xFE]))
        #expect(signed[0].attributes.uid == 4_294_967_294)
        #expect(refusal(header(108, [0x80, 0, 0, 1, 0, 0, 0, 0])) == .unsupported)
        #expect(refusal(header(108, [0xFF, 0xFF, 0xFF, 0xFF, 0, 0, 0, 0])) == .unsupported)
    }

    @Test func trustedAttributesAreDropped() throws {
        let names = ["trusted.overlay.opaque", "trusted.a", "user.a", "security.capability", "unknown.a", "user.a"]
        let attributes = try entry { archive in
            archive.add("a", xattrs: names.enumerated().map { ($1, [UInt8($0)]) })
        }.attributes
        #expect(
            attributes.xattrs.map { String(decoding: $0.name, as: UTF8.self) } == ["security.capability", "user.a"])
        #expect(attributes.xattrs.last?.value == [5], "the last value of a name counts")
    }

    @Test func recordsAreOfTheNextEntryOnly() throws {
        var archive = TarArchive()
        archive.add("a", pax: [("path", "first")])
        archive.add("b")
        archive.add("global", .global, Array("12 path=abc\n".utf8))
        archive.add("c")
        #expect(
            try SplitLayer(archive.whole).entries.map { String(decoding: $0.path, as: UTF8.self) } == [
                "first", "b", "c",
            ])
    }

    // MARK: - Refusals

    @Test func whatIsNoArchiveIsRefused() {
        #expect(refusal([UInt8](repeating: 7, count: 512)) == .invalidArchive)
        #expect(refusal([UInt8](repeating: 0, count: 100)) == .invalidArchive)
        var archive = TarArchive()
        archive.add("a")
        #expect(refusal([UInt8](repeating: 0, count: 512) + archive.bytes) == .invalidArchive)
        archive.add("b", .file, [1])
        for cut in [1, 511, 513, 1023] { #expect(refusal(Array(archive.bytes.prefix(cut))) == .invalidArchive) }
    }

    @Test func malformedRecordsAreRefused() {
        let records = [
            "", "5 a=b\n", "7 a=b\n", "6 a=b ", "6 =bc\n", "6 abc\n", "99999999999999999999 a=b\n", "-6 a=b\n", "x",
            "6",
            "12 size=1x\n", "11 size=-1\n", "13 path=a\0b\n", "12 mtime=.\n", "26 GNU.sparse.offset=1\n",
        ]
        for record in records where !record.isEmpty {
            var archive = TarArchive()
            archive.add("x", .file, Array(record.utf8))
            var bytes = archive.bytes
            bytes[156] = UInt8(ascii: "x")
            TarArchive.sign(&bytes, at: 0)
            archive = TarArchive()
            archive.add("a")
            #expect(refusal(bytes + archive.bytes) == .invalidArchive, "\(record)")
        }
    }

    @Test func hugeNumbersAreRefused() {
        let most = [0x80] + [UInt8](repeating: 0xFF, count: 11)
        #expect(refusal(header(124, most)) == .invalidArchive)
        #expect(refusal(header(124, [0x80, 0, 0, 0, 0x7F] + [UInt8](repeating: 0xFF, count: 7))) == .limitExceeded)
        #expect(refusal(header(124, [UInt8](repeating: 0xFF, count: 12))) == .invalidArchive, "a negative size")
        for size in ["999999999999999999", "\(TarParser.maxDeviceSize + 1)"] {
            #expect(refusal(header(0, []) { $0.add("a", pax: [("size", size)]) }) == .limitExceeded)
        }
        let long = String(repeating: "a/", count: 2048)
        #expect(refusal(header(0, []) { $0.add("a", pax: [("path", long)]) }) == .limitExceeded)
        // Headers of headers.
        #expect(refusal(header(124, Array("77777777777\0".utf8)) { $0.add("a", .global) }) == .limitExceeded)
    }

    /// Two blocks of a sparse file at the end of a full device once took it over the limit, and the next entry trapped.
    @Test func aFullDeviceTakesNoMore() {
        var archive = TarArchive()
        archive.add("full", pax: [("size", "\(TarParser.maxDeviceSize - 4096)")])
        archive.add("sparse", pax: [("GNU.sparse.map", "4095,2"), ("GNU.sparse.size", "8192"), ("size", "2")])
        archive.add("next", pax: [("size", "1")])
        #expect(refusal(archive.bytes) == .limitExceeded)
    }

    @Test func aSmallArchiveCannotClaimALargeDevice() {
        var archive = TarArchive()
        let map = (0..<20_000).map { "\($0 * 8192),1" }.joined(separator: ",")
        archive.add("a", pax: [("GNU.sparse.map", map), ("GNU.sparse.size", "900000000"), ("size", "20000")])
        #expect(refusal(archive.bytes) == .limitExceeded)
    }

    @Test func aTreeOfTooManyDirectoriesIsRefused() throws {
        var archive = TarArchive()
        for number in 0..<100 {
            archive.add("a", pax: [("path", "\(number)" + String(repeating: "/a", count: 1000))])
        }
        var tree = LayerTree(maxSize: 10 << 20)
        tree.begin(device: 0)
        let entries = try Self.read(archive.bytes)
        let error = #expect(throws: LayerError.self) { for entry in entries { try tree.apply(entry) } }
        #expect(error?.code == .limitExceeded)
    }

    // MARK: - Damage

    /// Whatever the parser takes is refused by the tree, or gives a bootstrap that the kernel may see.
    @Test func randomDamageNeverTraps() throws {
        let seed = seedOfThisRun()
        var random = SeededGenerator(seed: seed)
        var archive = TarArchive()
        archive.add("d/", .directory, xattrs: [("user.a", [1]), ("security.capability", [2])])
        archive.add("d/file", .file, random.bytes(600), pax: [("mtime", "1.5"), ("uid", "70000")])
        archive.add("d/hard", .hardLink, link: "d/file")
        archive.add("link", .symlink, link: "d")
        archive.add("link/device", .characterDevice, device: (1, 3))
        archive.add("s", .file, [1, 2], pax: [("GNU.sparse.map", "4095,2"), ("GNU.sparse.size", "9000")])
        archive.add(
            "t", .file, Array("1\n5000\n1\n".utf8) + [UInt8](repeating: 0, count: 504),
            pax: [
                ("GNU.sparse.major", "1"), ("GNU.sparse.minor", "0"), ("GNU.sparse.realsize", "6000"),
            ])
        archive.add("d/.wh..wh..opq")
        archive.add(".wh.link")
        let good = archive.whole
        try expectIntact(good)
        var accepted = 0
        for _ in 0..<200 {
            var bytes = good
            for _ in 0..<Int.random(in: 1...4, using: &random) {
                let at = Int.random(in: 0..<bytes.count, using: &random)
                bytes[at] = random.next() & 1 == 0 ? UInt8.random(in: 0...255, using: &random) : bytes[at] ^ 1
                // Most headers stay readable, so that what lies behind is reached.
                if bytes[at / 512 * 512 + 257] == UInt8(ascii: "u") { TarArchive.sign(&bytes, at: at / 512 * 512) }
            }
            if random.next() % 8 == 0 { bytes.removeLast(Int.random(in: 0..<bytes.count, using: &random)) }
            do {
                _ = try MergedTree(archives: [good, bytes])
                accepted += 1
            } catch is LayerError {} catch let error as ErofsError where error.code == .limitExceeded {}
        }
        #expect(accepted > 20, "seed \(seed)")
    }
}
