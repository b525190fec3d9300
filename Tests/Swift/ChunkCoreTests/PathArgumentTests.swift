import ChunkCore
import Testing

@Suite struct PathArgumentTests {
    @Test(arguments: ["/data disk", "/a\tb\nc", "/it's \"x\"", "/a\\b", "/$HOME/*", "/100% \u{FC}", "/a%20b c"])
    func aPathBecomesOnePlainWordAndComesBack(path: String) {
        let word: String = PathArgument.word(for: path)
        #expect(word.allSatisfy { $0.isASCII && ($0.isLetter || $0.isNumber || "%/:".contains($0)) }, "\(word)")
        #expect(PathArgument.path(of: word) == path)
    }

    @Test(arguments: ["/var/lib/chunkd", "/a%20b", "/\u{FC}", "--shards", "file:///a%2", "file:///a%00", "file:///%FF"])
    func allElseIsUnchanged(text: String) {
        #expect(PathArgument.word(for: text) == text && PathArgument.path(of: text) == text)
    }
}
