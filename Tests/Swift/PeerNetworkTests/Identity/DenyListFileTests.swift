import ChunkCore
import Testing

@testable import PeerNetwork

@Suite struct DenyListFileTests {
    @Test(arguments: ["\u{FEFF}a\r\nb\r\n", "# stolen\ra\rb", "a\u{A0}\n \nb # spare"])
    func noNameIsLostHoweverTheFileIsSaved(text: String) throws {
        #expect(try IdentityFiles.names(Array(text.utf8)).map(\.text).sorted() == ["a", "b"])
    }

    @Test func aNameThatWasAppendedAsUTF16IsAnError() {
        let error = #expect(throws: IdentityError.self) { try IdentityFiles.names(Array("a\nb\0\n\0".utf8)) }
        #expect(error?.message.contains("UTF-16") == true)
    }
}
