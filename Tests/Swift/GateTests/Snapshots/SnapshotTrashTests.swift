import Glibc
import LinuxSystem
import TestSupport
import Testing

@testable import Gate

@Suite struct SnapshotTrashTests {
    private let scratch: ScratchDirectory
    private let path: String
    private let trash: SnapshotTrash

    init() throws {
        scratch = try ScratchDirectory("trash")
        path = try scratch.makeDirectory("trash")
        trash = SnapshotTrash(path, counters: GateCounters(), log: try GateLog(nil))
    }

    private func remove(_ name: String) throws -> Bool {
        try trash.take(name, from: Directory.open(scratch.appending(".")))
    }

    @Test func aTreeIsRemovedWhileTheDeletionOfAnotherStalls() throws {
        let isOver = Monitor(false)
        defer { isOver.update { $0 = true } }
        #expect(trash.afterDeletion { _ = isOver.wait { $0 ? true : nil } })
        try trash.start()
        let small: String = try scratch.makeDirectory("small")
        #expect(try remove("small"))
        #expect(!Directory.exists(small))
        #expect(try Directory.names(path).count == 1)
    }

    /// Otherwise one container could fill the queue, and no other snapshot could be removed.
    @Test func aTreeTakesOnePlaceHoweverManyDeepDirectoriesItHas() throws {
        var deep: String = try scratch.makeDirectory("tree")
        for _ in 0..<2 * TreeWalk.maxOpen + 2 {
            for name in ["/other", "/next"] { try Directory.create(deep + name, mode: 0o700) }
            deep += "/next"
        }
        #expect(try remove("tree"))
        let left = Monitor<[String]?>(nil)
        let isQueued: Bool = trash.afterDeletion { [path] in
            let names: [String] = (try? Directory.names(path)) ?? ["unreadable"]
            left.update { $0 = names }
        }
        try trash.start()
        #expect(isQueued && left.wait(until: .now.adding(milliseconds: 60_000)) { $0 } == [])
    }
}
