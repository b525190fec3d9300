import Glibc
import NodePlan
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
        try await LayerCopy.copy(theirs.path, to: ours.path, on: files, by: [.link])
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

    @Test func anUninstallRemovesAnInterruptedCopy() throws {
        let snapshot: String = root + "/io.containerd.snapshotter.v1.overlayfs/snapshots/7"
        for name in ["fs", "fs.new", "fs.old"] { try files.makeDirectory("\(snapshot)/\(name)/a") }
        LayerDirectory.removeDrafts(inContainerdRoot: root, on: files)
        #expect(files.names(snapshot).sorted() == ["fs", "fs.old"])
    }

    @Test func anOverlayWithoutASnapshotUsesItsLayers() throws {
        let table = """
            overlay /view overlay ro,lowerdir=lower/9/fs:snapshots/7/fs,upperdir=/s/gate/views/9/upper 0 0
            overlay /short overlay rw,lowerdir=8/fs:7/fs,upperdir=/s/gate/snapshots/20/fs 0 0
            overlay /other overlay rw,lowerdir=/s/gate/snapshots/17/fs,upperdir=/s/gate/snapshots/21/fs 0 0
            overlay /foreign overlay rw,lowerdir=/c/snapshots/7/fs,upperdir=/c/snapshots/8/fs 0 0
            """
        try files.write(root + "/proc/1/mounts", table)
        let layer = LayerDirectory(path: "/s/gate/snapshots/7/fs", files: NodeFiles(root: root))
        #expect(try layer.mountPoints() == ["/view", "/short"])
    }

    @Test func aCopyMustFitTheDiskAndTheMemoryLimit() {
        let room = DiskBudget(free: .init(bytes: 50), total: .init(bytes: 100), minFreePercent: 25)
        #expect(LayerSeparation.refusal(of: .init(bytes: 20, inodes: 1000), in: room) == nil)
        #expect(LayerSeparation.refusal(of: .init(bytes: 21, inodes: 1000), in: room) != nil)
        #expect(LayerSeparation.refusal(of: .init(bytes: 20, inodes: 1e6), in: room) != nil)
    }

    @Test func aContainerUsesAllLayersBelowIt() {
        let tree = SnapshotTree([
            ("base", "", true), ("app", "base", true), ("idle", "base", true), ("pod", "app", false),
            ("view", "base", false), ("scratch", "", false),
        ])
        #expect(tree.users == ["base": ["pod", "view"], "app": ["pod"]])
    }
}
