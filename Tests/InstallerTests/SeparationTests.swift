import Glibc
import Testing

@testable import Installer

@Suite final class SeparationTests {
    private let files = NodeFiles(root: "")
    private let root: String
    private let theirs: LayerDirectory
    private let ours: LayerDirectory

    /// An adopted layer, with two names for one of its files.
    init() async throws {
        root = String(try files.run(["mktemp", "-d"]).result(of: "mktemp").prefix { $0 != "\n" })
        theirs = LayerDirectory(path: root + "/1/fs", files: files)
        ours = LayerDirectory(path: root + "/2/fs", files: files)
        for name in ["single", "first"] { try files.write(theirs.path + "/a/" + name, name) }
        try #require(link(theirs.path + "/a/first", theirs.path + "/a/second") == 0)
        for path in [theirs.path + "/empty", ours.path] { try files.makeDirectory(path) }
        try await LayerCopy.copy(theirs.path, to: ours.path, on: files, mayClone: false)
    }

    deinit { try? files.remove(root) }

    private func linkCounts(_ path: String) -> [Int] {
        ["single", "first", "second"].map { name in
            var status = stat()
            return lstat(path + "/a/" + name, &status) == 0 ? Int(status.st_nlink) : 0
        }
    }

    @Test func bothSidesGetTheImagesLinkCountsBack() throws {
        #expect(try ours.sharesFiles(with: theirs))
        try ours.replaceWithCopy()
        #expect(try !ours.sharesFiles(with: theirs))
        #expect(linkCounts(ours.path) == [1, 2, 2])
        try ours.removeFormerTree()
        #expect(linkCounts(theirs.path) == [1, 2, 2])
        #expect(files.text(ours.path + "/a/second") == "first")
        #expect(files.names(root + "/2") == ["fs"])
    }

    @Test func aTreeThatMayBeMountedOutlastsFurtherAttempts() throws {
        let mounted: Int32 = open(ours.path, O_RDONLY | O_CLOEXEC)
        defer { close(mounted) }
        for _ in 0..<2 { try ours.replaceWithCopy() }
        try ours.removeDraft()
        #expect(linkCounts("/proc/self/fd/\(mounted)") == [2, 4, 4])
    }

    @Test func anInterruptedCopyIsNeverUsed() throws {
        try files.write(ours.path + ".new/stale", "")
        try ours.replaceWithCopy()
        #expect(files.names(ours.path).sorted() == ["a", "empty"])
    }

    @Test func aContainerUsesAllLayersBelowIt() {
        let tree = SnapshotTree([
            ("base", "", true), ("app", "base", true), ("idle", "base", true), ("pod", "app", false),
            ("view", "base", false), ("scratch", "", false),
        ])
        #expect(tree.users == ["base": ["pod", "view"], "app": ["pod"]])
    }
}
