import Glibc
import NodePlan
import Testing

@testable import Installer

@Suite final class AdvanceCopyTests {
    private let files = NodeFiles(root: "")
    private let copies: AdvanceCopies
    private let root: String
    private let source: String
    private let target: String
    private let room = DiskBudget(free: .init(bytes: 50), total: .init(bytes: 100), minFreePercent: 15)

    /// A layer with two names for one of its files.
    init() throws {
        root = String(try files.run(["mktemp", "-d"]).result(of: "mktemp").prefix { $0 != "\n" })
        copies = AdvanceCopies(files: files)
        source = root + "/snapshots/1/fs"
        target = root + "/adopted/fs"
        for name in ["single", "first"] { try files.write("\(source)/\(name)", name) }
        try #require(link(source + "/first", source + "/second") == 0)
        try files.makeDirectory(target)
    }

    deinit { try? files.remove(root) }

    private func layer(_ path: String, bytes: Double = 1) -> AdvanceCopies.Layer {
        .init(path: path, size: .init(bytes: bytes))
    }

    private func linkCounts(_ path: String) -> [Int] {
        files.names(path).sorted().map { name in
            var status = stat()
            return lstat("\(path)/\(name)", &status) == 0 ? Int(status.st_nlink) : 0
        }
    }

    @Test func bothSidesHaveTheImagesLinkCountsAfterAnInterruptedCopy() throws {
        try files.write(source + ".part/stale", "")
        #expect(!copies.move(source, to: target))
        let removed: String = root + "/snapshots/2/fs"
        let reasons: [String] = try copies.make([layer(removed), layer(source)], in: root, seconds: 600) { room }
        #expect(reasons.isEmpty)
        #expect(copies.move(source, to: target))
        #expect([source, target].map(linkCounts) == [[2, 2, 1], [2, 2, 1]])
        #expect(files.text(target + "/second") == "first")
        #expect(files.names(root + "/snapshots/1") == ["fs"])
    }

    @Test func unusedCopiesAreRemoved() throws {
        for suffix in [".part", ".copy", ".old"] { try files.makeDirectory(source + suffix + "/a") }
        copies.removeAll(in: root)
        #expect(files.names(root + "/snapshots/1").sorted() == ["fs", "fs.old"])
    }

    @Test func eachLayerIsCopiedIfItFitsAtItsTurn() throws {
        let paths: [String] = (2...5).map { "\(root)/snapshots/\($0)/fs" }
        for path in paths { try files.makeDirectory(path) }
        let layers: [AdvanceCopies.Layer] = zip(paths, [40.0, 20, 20, 5]).map { layer($0, bytes: $1) }
        // A second run takes no more.
        for _ in 0..<2 {
            let reasons: [String] = try copies.make(layers, in: root, seconds: 600) {
                let taken: Double = layers.filter { files.exists($0.path + ".part") || copies.has($0.path) }
                    .reduce(0) { $0 + $1.size.bytes }
                return DiskBudget(free: .init(bytes: 50 - taken), total: .init(bytes: 100), minFreePercent: 15)
            }
            #expect(reasons.count == 2)
            #expect(paths.map(copies.has) == [false, true, false, true])
        }
    }

    @Test func noCopyBeginsAfterTheTimeLimit() throws {
        let reasons: [String] = try copies.make([layer(source)], in: root, seconds: 0) { room }
        #expect(reasons == ["copying takes more than 0 s"])
        #expect(!copies.has(source))
    }
}
