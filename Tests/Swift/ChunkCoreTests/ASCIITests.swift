import ChunkCore
import Testing

@Suite("ASCII and hexadecimal text")
struct ASCIITests {
    @Test("each class has exactly its characters")
    func classes() {
        func members(_ isMember: (UInt8) -> Bool) -> String {
            String(decoding: (0...255).filter(isMember), as: UTF8.self)
        }
        #expect(members(\.isDigit) == "0123456789")
        #expect(members(\.isUppercase) == "ABCDEFGHIJKLMNOPQRSTUVWXYZ")
        #expect(members(\.isLowerAlphanumeric) == "0123456789abcdefghijklmnopqrstuvwxyz")
        #expect(members(\.isAlphanumeric).count == 62)
        #expect(members { $0.lowerHexValue != nil } == "0123456789abcdef")
        #expect(members { $0.hexValue != nil } == "0123456789ABCDEFabcdef")
        #expect("09aFfA".utf8.map(\.hexValue) == [0, 9, 10, 15, 15, 10])
    }

    @Test("bytes are read back from their text, and other text is refused")
    func hex() {
        #expect(Hex.text([0, 0x0F, 0xA0]) == "000fa0")
        #expect(Hex.bytes(Hex.text(0...255)) == Array(0...255))
        #expect(Hex.bytes("") == [])
        for text in ["0", "0A", "0g", "00 00", "é"] { #expect(Hex.bytes(text) == nil) }
    }
}
