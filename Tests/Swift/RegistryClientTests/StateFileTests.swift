import Glibc
import LinuxSystem
import TestSupport
import Testing

@testable import RegistryClient

@Suite struct StateFileTests {
    @Test func aFileThatWasUnreadableForAMomentIsNotLost() async throws {
        let directory = try TemporaryDirectory()
        defer { withExtendedLifetime(directory) {} }
        let path: String = directory.path + "/state"
        try #require(symlink(path, path) == 0)
        let file = StateFile<[Int]>(path: path, isPersistent: true, empty: [])
        await file.update { $0.removeAll() }
        try Directory.replaceFile(path, Array("[1]".utf8))
        await file.update { $0.append(2) }
        #expect(await file.read() == [1, 2])
    }

    @Test func changesWaitUntilTheFileCanBeRead() async throws {
        let directory = try TemporaryDirectory()
        defer { withExtendedLifetime(directory) {} }
        let path: String = directory.path + "/state"
        try #require(symlink(path, path) == 0)
        let file = StateFile<[Int]>(path: path, isPersistent: true, empty: [])
        await file.update { $0.append(2) }
        #expect(await file.read() == [2])
        #expect(file.problem != nil)
        try Directory.replaceFile(path, Array("[1]".utf8))
        #expect(await file.read() == [1, 2])
        #expect(file.problem == nil)
        #expect(await StateFile<[Int]>(path: path, isPersistent: true, empty: []).read() == [1, 2])
    }
}
