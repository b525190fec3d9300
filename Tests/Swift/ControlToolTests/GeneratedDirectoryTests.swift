import LinuxSystem
import TestSupport
import Testing

@testable import ControlTool

@Suite struct GeneratedDirectoryTests {
    @Test func whatCannotBeListedIsNotTakenForEmpty() throws {
        let directory = try TemporaryDirectory()
        func isForeign(_ name: String) throws -> Bool {
            try GeneratedDirectory(path: directory.path + name, group: nil).isForeign()
        }
        // Unlike a directory without permissions, this fails for root too.
        try directory.write("file", "text")
        #expect(throws: SystemError.self) { try isForeign("/file") }
        #expect(try isForeign(""))
        #expect(try !isForeign("/missing"))
    }
}
