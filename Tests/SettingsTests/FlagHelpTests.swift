import Settings
import Testing

@Suite struct FlagHelpTests {
    @Test func linesBreakAtSpacesAlone() {
        let word = String(repeating: "w", count: 39)
        #expect(Paragraph.wrapped("\(word) \(word)") == "\(word) \(word)")
        #expect(Paragraph.wrapped("\(word) \(word) a", indent: 2) == "\(word) \(word)\n  a")
        #expect(Paragraph.wrapped("\(word) \(word)", indent: 2, end: " \\") == "\(word) \\\n  \(word)")
        let long = word + word + word
        #expect(Paragraph.wrapped("\(long) a \(long)") == "\(long)\na\n\(long)")
        #expect(Paragraph.wrapped("").isEmpty)
    }
}
