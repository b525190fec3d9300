import Catalogue
import ChunkCore
import GRDB
import Glibc
import LinuxSystem
import Synchronization
import TestSupport
import Testing

@testable import Snapshotter

@Suite("A ledger that is damaged or cannot be written")
struct LedgerRecoveryTests {
    private static let chains: Int = 30
    private static let count: UInt64 = 90

    /// A ledger of chains of two layers and a container. Each chain is spread over three pages.
    private func filled() async throws -> (bytes: [UInt8], records: [SnapshotRecord]) {
        let rig = try Rig()
        try await rig.ledger.read { try $0.execute(sql: "PRAGMA synchronous = OFF") }
        func name(_ level: Int, _ chain: Int) -> String { "\(level)/\(chain)/" + String(repeating: "n", count: 200) }
        for level in 0..<3 {
            for chain in 0..<Self.chains {
                _ = try await rig.ledger.add(
                    SnapshotRecord(
                        name: name(level, chain), parent: level == 0 ? nil : name(level - 1, chain),
                        kind: level == 2 ? .active : .committed, created: 1, labels: ["key": name(level, chain)]))
            }
        }
        let records: [SnapshotRecord] = try await rig.ledger.records(after: 0, limit: .max)
        try rig.ledger.database.close()
        return (try File(path: rig.ledger.path, flags: O_RDONLY).contents(limit: 1 << 20), records)
    }

    /// A service that finds these bytes as its ledger, and the directories of all snapshots.
    private func reopened(_ bytes: [UInt8], as name: String = "snapshots.sqlite") throws -> Rig {
        let directory = try TemporaryDirectory(prefix: "snapshots")
        try File(path: directory.path + "/" + name, flags: O_CREAT | O_WRONLY).writeAll(bytes, at: 0)
        let rig = try Rig(in: directory, firstID: Self.count + 1)
        rig.host.state.withLock { for id in 1...Self.count { $0.made[id] = GateProtocol.SnapshotLike.none } }
        return rig
    }

    @Test("a damaged page costs its own rows and their descendants, and no directory")
    func eachPage() async throws {
        let (bytes, all) = try await filled()
        var (lostLayers, lostLabels, completeRebuilds) = (0, 0, 0)
        for page in 0..<bytes.count / 4096 {
            var damaged: [UInt8] = bytes
            damaged.replaceSubrange(page * 4096..<(page + 1) * 4096, with: repeatElement(0, count: 4096))
            let rig = try reopened(damaged)
            let kept: [SnapshotRecord] = try await rig.ledger.records(after: 0, limit: .max)
            let names = Set(kept.map(\.name))
            for record in kept {
                var original: SnapshotRecord = all[Int(record.id) - 1]
                if record.labels.isEmpty { original.labels = [:] }
                #expect(record == original && record.parent.map(names.contains) ?? true, "page \(page)")
            }
            lostLayers += Self.chains - kept.count { $0.parent == nil }
            lostLabels += kept.count(where: \.labels.isEmpty)
            // A free page holds nothing, and is not checked.
            #expect((rig.ledger.damage?.isComplete ?? true) == (kept == all), "page \(page)")
            if rig.ledger.damage?.isComplete == true { completeRebuilds += 1 }
            #expect(try await rig.service.cleanup() == 0, "page \(page)")
            #expect(try await rig.service.prepare("new", parent: "", labels: [:]).first?.source == "/s/91/fs")
        }
        // A first layer is lost with the schema, its table's root and its own page.
        #expect(lostLayers == 3 * Self.chains)
        // A label is lost with the last two, which for a few labels are the same page.
        #expect((all.count + 1...2 * all.count).contains(lostLabels))
        #expect(completeRebuilds > 0)
    }

    @Test("a snapshot whose parent's row has vanished is refused, reported, and dropped by the next start")
    func missingAncestor() async throws {
        let (bytes, all) = try await filled()
        let rig = try reopened(bytes)
        try await rig.ledger.read {
            try $0.execute(sql: "PRAGMA foreign_keys = OFF; DELETE FROM snapshot WHERE id = 1")
        }
        await #expect(throws: CatalogueError.self) { try await rig.service.mounts(all[2 * Self.chains].name) }
        #expect(rig.ledger.damage != nil && rig.ledger.damage?.setAside == nil)
        try rig.ledger.database.close()
        let again = try Rig(in: rig.directory, firstID: Self.count + 1)
        #expect(again.ledger.damage?.isComplete == false)
        #expect(try await again.ledger.records(after: 0, limit: .max).count == all.count - 3)
    }

    @Test("the directories of lost snapshots stay until the damaged file is deleted, and longer if they are mounted")
    func lostDirectories() async throws {
        let first = try reopened([])
        try first.ledger.database.close()
        let rig = try Rig(in: first.directory, firstID: Self.count + 1)
        rig.host.state.withLock { ($0.made, $0.busy) = ([1: .none, 2: .none], [2]) }
        #expect(try await rig.service.cleanup() == 0)
        unlink(try #require(rig.ledger.damage?.setAside))
        #expect(rig.ledger.damage == nil)
        await #expect(throws: SnapshotError.self) { try await rig.service.cleanup() }
        #expect(rig.host.state.withLock { Array($0.made.keys) } == [2])
        #expect(try await rig.service.prepare("new", parent: "", labels: [:]).first?.source == "/s/91/fs")
    }

    @Test("a rebuild that was interrupted before its last rename is completed")
    func interrupted() async throws {
        let (bytes, all) = try await filled()
        let rig = try reopened(bytes, as: "snapshots.sqlite.rebuilt")
        #expect(try await rig.ledger.records(after: 0, limit: .max) == all)
    }

    @Test("removals that find no space take effect at once, and are written with the next change")
    func removalWithoutSpace() async throws {
        let rig = try Rig()
        let image = rig.addImage(10)
        let top: String = try await rig.pull(image.labels)
        _ = try await rig.service.prepare("container", parent: top, labels: [:])
        try await rig.ledger.read { database in
            database.add(function: DatabaseFunction("full") { _ in throw DatabaseError(resultCode: .SQLITE_FULL) })
            try database.execute(sql: "CREATE TEMP TRIGGER disk BEFORE DELETE ON snapshot BEGIN SELECT \"full\"(); END")
        }
        for name in ["container"] + (0..<3).reversed().map({ rig.name(10, $0) }) { try await rig.service.remove(name) }
        #expect(rig.host.state.withLock { $0.made.isEmpty && $0.released.map(\.manifest) == [image.manifest] })
        #expect(try await rig.ledger.records(after: 0, limit: .max).isEmpty)
        #expect(try await rig.ledger.nativeImages().isEmpty)
        #expect(try await rig.ledger.read { try Table("snapshot").fetchCount($0) } == 4)

        try await rig.ledger.read { try $0.execute(sql: "DROP TRIGGER disk") }
        _ = try await rig.service.prepare("container", parent: "", labels: [:])
        #expect(try await rig.ledger.read { try Int.fetchAll($0, sql: "SELECT id FROM snapshot") } == [5])
    }
}
