import ChunkCore
import Testing

@Suite struct DigestPrefixTests {
    private let digest = Digest(hex: "0123456789ab" + String(repeating: "cd", count: 26))

    @Test(arguments: ["0123", "0123456789ab", "sha256:0123456789ab"])
    func theBeginOfADigestMatchesIt(text: String) throws {
        let prefix = try #require(DigestPrefix(text))
        #expect(prefix.matches(try #require(digest)))
    }

    @Test func aWholeDigestIsOneToo() throws {
        let digest = try #require(digest)
        #expect(DigestPrefix("\(digest)")?.matches(digest) == true)
        #expect(DigestPrefix(digest.hex)?.matches(digest) == true)
        #expect(DigestPrefix("cdcdcdcd")?.matches(digest) == false)
    }

    @Test(arguments: ["", "012", "0123X", "ABCD", "sha256:", "r.example/abcd", String(repeating: "0", count: 65)])
    func otherTextIsNone(text: String) { #expect(DigestPrefix(text) == nil) }
}
