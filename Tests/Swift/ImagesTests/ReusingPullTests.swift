import ChunkCore
import OCISpec
import Testing

@testable import Images

struct ReusingPullTests {
    private func names(_ repositories: [String], seen: [String] = []) throws -> [String?] {
        let digest = try #require(Digest("sha256:" + String(repeating: "a", count: 64)))
        let source = try Reference("one.example:5000/first")
        var pull = ReusingPull(chain: digest, source: source, manifest: digest, repositories: repositories)
        pull.remove(seen: seen)
        return pull.images.map { $0?.name }
    }

    @Test func theSourceNeedsNoCheckAndSuppliesThePort() throws {
        let found = try names(["one.example/first", "one.example/second", "two.example/first"])
        #expect(found == ["one.example:5000/second", "two.example/first"])
    }

    @Test func aRepositoryThatTheMirrorHasSeenOnAnotherPortNeedsNoCheck() throws {
        let labels = ["one.example/second", "one.example/third", "two.example/first", "three.example/first", "?"]
        let found = try names(labels, seen: ["one.example:6000/second", "two.example:5000/first"])
        #expect(found == ["one.example:5000/third", "three.example/first", nil])
    }

    @Test func invalidAndExcessNamesAreUnknown() throws {
        #expect(try names(["?"]) == [nil])
        #expect(try names(Array(repeating: "one.example/first", count: 17)) == [nil])
    }
}
