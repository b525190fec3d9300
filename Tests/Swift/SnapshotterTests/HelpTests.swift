import TestSupport
import Testing

@Suite("chunksnap's help") struct HelpTests {
    @Test("fits 80 columns, and its example is whole")
    func help() throws {
        let files = try TemporaryDirectory(prefix: "chunksnap-help")
        let process = try ProcessFixture([Programs.path("chunksnap"), "--help"], logFile: files.path + "/help")
        #expect(process.wait(atMost: .seconds(20)) == 0)
        let lines = process.log.split(separator: "\n")
        #expect(lines.filter { $0.count > 80 } == [])
        #expect(lines.contains("  exec chunksnap $(chunkctl snapshot-options)"))
    }
}
