import ControlTool
import Testing

/// Whatever the table's encoding and line ends are, only an image's own line changes.
@Suite struct FstabBytesTests {
    private static let own: String = "r.example/a:1 /mnt/a chunkd ro,nofail 0 0"
    private static let others: [[UInt8]] = [
        Array("/dev/sdz1 /data ext4 defaults 0 2\n".utf8), Array("/dev/sdz1 /data ext4 defaults 0 2\r\n".utf8),
        Array("# Datentr".utf8) + [0xE4] + Array("ger\n".utf8), Array("\u{301}x /mnt/b chunkd ro 0 0\n".utf8),
        Array("\u{FEFF}#old /mnt/a chunkd ro\n".utf8), Array("x mnt/a chunkd ro\n".utf8), [13, 10], [0, 10],
        Array("# was:\rx /mnt/a chunkd ro\n".utf8),
    ]

    @Test(arguments: others, ["\n", "\r\n", " \t\r\n"])
    func removingKeepsEveryOtherByte(other: [UInt8], end: String) {
        let line: [UInt8] = Array((Self.own + end).utf8)
        var table: Fstab = Fstab(bytes: other + line + other + line.dropLast())
        #expect(table.has("/mnt/a"))
        table.remove("/mnt/a")
        #expect(table.bytes == other + other)
    }

    @Test func aLineIsReplacedWhereItIs() {
        var table: Fstab = Fstab("x /mnt/\\141 chunkd\r\ntmpfs /mnt/a/tmp tmpfs defaults")
        let isAdded: Bool = table.add("r.example/a:2", at: "/mnt/a")
        #expect(
            isAdded && table.text == Fstab.line("r.example/a:2", at: "/mnt/a") + "\ntmpfs /mnt/a/tmp tmpfs defaults")
    }

    @Test func aConflictChangesNothing() {
        let before: Fstab = Fstab(Self.own + "\r\ntmpfs /mnt/a tmpfs defaults\r\n")
        var table: Fstab = before
        let isAdded: Bool = table.add("r.example/a:2", at: "/mnt/a")
        #expect(!isAdded && table == before)
    }

    @Test func namesAreComparedAsBytes() {
        let table: Fstab = Fstab("x /mnt/\u{E9} chunkd ro\n")
        #expect(table.has("/mnt/\u{E9}") && !table.has("/mnt/e\u{301}"))
    }

    @Test(arguments: ["/a\r\nb", "/a \u{301}b", "/a\\\u{301}b", "/a\u{1B}[31m", "/a\\134"])
    func aNameStaysOneField(directory: String) {
        let line: String = Fstab.line("r.example/a:1", at: directory)
        #expect(line.utf8.split(separator: 32).count == 6 && line.utf8.allSatisfy { $0 >= 32 })
        #expect(Fstab(line).has(directory))
    }

    @Test func whatWouldBreakAUnitFileIsRefused() {
        #expect(Fstab.obstacle(at: "/my image", options: ["config=/my config"]) == nil)
        for directory in ["/a\r\nb", "/a\n", "/a\\", "/a "] {
            #expect(Fstab.obstacle(at: directory, options: []) != nil)
        }
        for option in ["config=/a\nb", "config=/a\"b"] { #expect(Fstab.obstacle(at: "/a", options: [option]) != nil) }
    }
}
