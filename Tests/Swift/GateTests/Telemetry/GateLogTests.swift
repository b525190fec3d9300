import Glibc
import LinuxSystem
import Testing

@testable import Gate

@Suite struct GateLogTests {
    private let file: File

    init() throws { file = try File.memory(name: "log") }

    private func lines(_ log: GateLog) throws -> [Substring] {
        log.flush()
        return String(decoding: try file.contents(limit: 8 << 20), as: UTF8.self).split(separator: "\n")
    }

    @Test func linesAreThoseOfTheOtherPrograms() throws {
        let json = try GateLog(nil, descriptor: file.descriptor)
        json.log(.info, "ready", ["socket": "/run/a b", "shards": "4"])
        let end = #"Z","level":"info","logger":"chunkgate","message":"ready","socket":"/run/a b","shards":"4"}"#
        #expect(try lines(json).first?.hasSuffix(end) == true)
        let text = try GateLog(.text, descriptor: file.descriptor)
        text.log(.warning, "refused", ["error": "a b"])
        #expect(try lines(text).last?.hasSuffix(#"Z warning chunkgate: refused error="a b""#) == true)
    }

    @Test func chunkdCannotFillTheLog() throws {
        let log = try GateLog(.text, descriptor: file.descriptor)
        for _ in 0..<5000 { log.log(.warning, "refused") }
        #expect(try lines(log).count < 5000)
        // The first line of another second tells how many are missing.
        for _ in 0..<500 where try !lines(log).contains(where: { $0.contains("leftOut=") }) {
            log.log(.info, "later")
            poll(nil, 0, 20)
        }
        #expect(try lines(log).contains { $0.contains("leftOut=") })
    }

    @Test func eachKindOfToleratedErrorIsLoggedOnceAMinute() throws {
        let log = try GateLog(.text, descriptor: file.descriptor)
        let start: Monotonic = .now
        for (message, seconds) in [("first", 0), ("first", 59), ("second", 59), ("first", 60)] {
            log.tolerated(message, SystemError(EIO, "read-\(seconds)"), now: start.adding(milliseconds: seconds * 1000))
        }
        // A flush waits for a second at most.
        for _ in 0..<30 { log.flush() }
        #expect(try lines(log).map { $0.contains("first") } == [true, false, true])
    }
}
