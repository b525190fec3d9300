import Glibc
import LinuxSystem
import TestSupport
import Testing

@Suite struct EditedFileTests {
    private let directory: TemporaryDirectory
    private let new: [UInt8] = Array("new".utf8)

    init() throws { directory = try TemporaryDirectory() }

    private func status(_ path: String) throws -> stat { try File(naming: path).status() }

    @Test func linksModeAndNeighboursStay() throws {
        let real: String = try directory.write("store/table", "old and longer", mode: 0o600)
        let neighbour: String = try directory.write("store/table.new", "a draft")
        let link: String = directory.path + "/link"
        #expect(symlink("store/table", directory.path + "/first") == 0 && symlink(directory.path + "/first", link) == 0)
        try EditedFile(link).write(new, mode: 0o644)
        #expect(TemporaryDirectory.text(of: real) == "new" && TemporaryDirectory.text(of: neighbour) == "a draft")
        #expect(try EditedFile(link).path == real)
        #expect(try status(real).st_mode & 0o7777 == 0o600)
        #expect(try Directory.names(directory.path + "/store") == ["table", "table.new"])
    }

    @Test func everyNameOfAFileSeesTheChange() throws {
        let one: String = try directory.write("one", "old and longer")
        #expect(link(one, directory.path + "/two") == 0)
        try EditedFile(one).write(new, mode: 0o644)
        #expect(TemporaryDirectory.text(of: directory.path + "/two") == "new")
    }

    @Test func aDanglingLinkGetsItsTarget() throws {
        #expect(symlink("target", directory.path + "/link") == 0)
        let file: EditedFile = try EditedFile(directory.path + "/link")
        #expect(try file.read(limit: 10) == nil)
        try file.write(new, mode: 0o666)
        #expect(try status(directory.path + "/target").st_mode & 0o7777 == 0o666)
        #expect(try file.read(limit: 3) == new)
        #expect(#expect(throws: SystemError.self) { try file.read(limit: 2) }?.errno == EFBIG)
    }

    @Test func onlyRegularFilesAreEdited() throws {
        let (pipe, loop): (String, String) = (directory.path + "/pipe", directory.path + "/loop")
        #expect(mkfifo(pipe, 0o600) == 0 && symlink("loop", loop) == 0)
        #expect(#expect(throws: SystemError.self) { try EditedFile(pipe).read(limit: 10) }?.errno == EINVAL)
        #expect(#expect(throws: SystemError.self) { try EditedFile(pipe).write(new, mode: 0o600) }?.errno == EINVAL)
        #expect(#expect(throws: SystemError.self) { try EditedFile(loop) }?.errno == ELOOP)
    }

    @Test(.enabled(if: geteuid() == 0, "needs root")) func theOwnerStaysAndOtherUsersLinksAreNotFollowed() throws {
        let path: String = try directory.write("key", "old")
        #expect(chown(path, 1234, 5678) == 0)
        try EditedFile(path).write(new, mode: 0o600, owner: (0, 0))
        #expect(try status(path).st_uid == 1234 && status(path).st_gid == 5678)
        let link: String = directory.path + "/link"
        #expect(symlink(path, link) == 0 && lchown(link, 1234, 0) == 0)
        #expect(#expect(throws: SystemError.self) { try EditedFile(link) }?.errno == EACCES)
    }
}
