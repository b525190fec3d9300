import Dispatch
import Glibc
import LinuxSystem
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
        try copies.make([layer(removed), layer(source)], in: root) { room }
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

    @Test func layersThatDoNotFitTogetherTakeNoRoom() throws {
        let paths: [String] = (2...4).map { "\(root)/snapshots/\($0)/fs" }
        for path in paths { try files.makeDirectory(path) }
        let layers: [AdvanceCopies.Layer] = paths.map { layer($0, bytes: 20) }
        try copies.make([layers[0]], in: root) { room }
        #expect(throws: InstallError.self) { try self.copies.make(layers, in: self.root) { self.room } }
        #expect(paths.map(copies.has) == [false, false, false])
        // A copy that exists needs no more.
        for count in 1...3 { try copies.make(Array(layers.prefix(count)), in: root) { room } }
        #expect(paths.map(copies.has) == [true, true, true])
    }

    @Test func copyingStopsWhenPodsTakeTheRoom() {
        var rooms: [DiskBudget] = [room, DiskBudget(free: .init(), total: .init(bytes: 100), minFreePercent: 15)]
        #expect(throws: InstallError.self) {
            try self.copies.make([self.layer(self.source)], in: self.root) { rooms.removeFirst() }
        }
        #expect(files.names(root + "/snapshots/1") == ["fs"])
    }

    @Test func anotherInstallerRemovesNoDraftThatIsBeingMade() throws {
        try copies.make([layer(source), layer(target)], in: root) {
            copies.removeAll(in: root)
            return room
        }
        #expect(linkCounts(source + ".copy") == [2, 2, 1])
    }

    @Test func copyingOutlastsTheWait() async throws {
        let held = DispatchSemaphore(value: 0)
        let copier = LayerCopier { [copies, root, room, layers = [layer(source)]] in
            held.wait()
            try copies.make(layers, in: root) { room }
        }
        try await copier.wait(until: .now)
        #expect(copier.state == .copying)
        held.signal()
        try await copier.wait(until: .now.adding(milliseconds: 600_000))
        #expect(copier.state == .complete && copies.has(source))
    }

    @Test func aLayerWithoutAnAdvanceCopyKeepsItsLinkCounts() async throws {
        try await LayerCopy.copy(source, to: target, on: files, by: .copy)
        #expect([source, target].map(linkCounts) == [[2, 2, 1], [2, 2, 1]])
    }

    @Test func aCopyThatFailsLeavesTheLinkCountsUnchanged() async throws {
        try files.makeDirectory(target + "/single")
        await #expect(throws: InstallError.self) {
            try await LayerCopy.copy(self.source, to: self.target, on: self.files, by: .copy)
        }
        #expect(linkCounts(source) == [2, 2, 1])
    }

    @Test(arguments: [(LayerCopy.Method.copy, false, false), (.copy, true, true), (.clone, false, true)])
    func theMarginIsForEssentialImagesAndReflinks(method: LayerCopy.Method, isEssential: Bool, fits: Bool) {
        let disk = DiskBudget(free: .init(bytes: 18e6), total: .init(bytes: 100e6), minFreePercent: 15)
        var allowance = CopyAllowance(room: disk, method: method, isLastChance: true)
        let reason = allowance.take(["a": .init(bytes: 1e6, inodes: 10)], isEssential: isEssential)
        #expect((reason == nil) == fits)
    }

    @Test(arguments: [false, true]) func adoptionLeavesLongCopiesToThePod(isLastChance: Bool) {
        let size = DiskBudget.Amount(bytes: CopyAllowance.maxBytes)
        let disk = DiskBudget.Amount(bytes: 3 * size.bytes)
        var allowance = CopyAllowance(
            room: DiskBudget(free: disk, total: disk, minFreePercent: 15), method: .copy, isLastChance: isLastChance)
        let granted: [Bool] = ["a", "b", "c"].map { allowance.take([$0: size]) == nil }
        #expect(granted == [true, isLastChance, false])
    }
}
