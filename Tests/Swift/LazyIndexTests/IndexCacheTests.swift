import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import TestSupport
import Testing

@testable import LazyIndex

@Suite struct IndexCacheTests {
    @Test func aFileThatCannotBeOpenedIsNotTakenForDamaged() throws {
        let directory = try TemporaryDirectory()
        var cache = try IndexCache(directory: directory.path, limit: 1 << 20)
        let name: Digest = SHA256.hash([1])
        let path: String = "\(directory.path)/\(name.hex)"
        try cache.write([1], as: name)
        // The cache follows no links.
        try Directory.rename(path, to: path + ".aside")
        #expect(symlink("missing", path) == 0)
        #expect(cache.piece(of: name, at: 0, count: 1) == nil)
        try Directory.rename(path + ".aside", to: path)
        #expect(cache.piece(of: name, at: 0, count: 1) == [1])
        withExtendedLifetime(directory) {}
    }
}
