import Glibc
import LinuxSystem
import TestSupport
import Testing

@testable import RegistryClient

@Suite struct VisibilityFileTests {
    @Test func fewVerdictsRewriteTheFileAndNoneIsLost() async throws {
        let directory = try TemporaryDirectory()
        defer { withExtendedLifetime(directory) {} }
        let (path, journal) = (directory.path + "/visibility.json", directory.path + "/visibility.log")
        let file = VisibilityFile(directory: directory.path)
        var sizes: Set<UInt64> = []
        for number in 0..<200 {
            await file.note(.anonymous, on: "image \(number)")
            if number >= 100 { sizes.insert(try File(path: path, flags: O_RDONLY).size()) }
        }
        #expect(sizes.count <= 7, "the file is rewritten when it lacks an eighth")

        let log = try File(path: journal, flags: O_WRONLY | O_CREAT)
        try log.writeAll(Array(("\n" + #"{"torn":{"verd"#).utf8), at: try log.size())
        await file.note(.restricted, on: "image 0")
        await file.note(.untested, on: "image 1")
        let restarted = VisibilityFile(directory: directory.path)
        #expect(await restarted.verdict(on: "image 0") == .restricted)
        for number in 1..<200 { #expect(await restarted.verdict(on: "image \(number)") == .anonymous) }
    }
}
