import ChunkCore
import Containerd
import GRDB
import Glibc
import LinuxSystem
import Synchronization
import TestSupport
import Testing

@testable import Snapshotter

@Suite("A ledger and directories from different times")
struct LedgerAuditTests {
    private struct Backup {
        var ledger: [UInt8]?
        var gate = ScriptedHost.State()
    }

    /// Starts chunksnap on these two, and returns what it leaves.
    @discardableResult
    private func boot(ledger: Backup, gate: Backup, _ body: (Rig) async throws -> Void) async throws -> Backup {
        let directory = try TemporaryDirectory(prefix: "snapshots")
        if let bytes: [UInt8] = ledger.ledger {
            try File(path: directory.path + "/snapshots.sqlite", flags: O_CREAT | O_WRONLY).writeAll(bytes, at: 0)
        }
        let highest: UInt64 = (Array(gate.gate.made.keys) + gate.gate.added.keys).max() ?? 0
        let rig = try Rig(in: directory, firstID: highest + 1)
        rig.host.state.withLock { $0 = gate.gate }
        try await LedgerAudit(rig.service).run()
        try await body(rig)
        try rig.ledger.database.close()
        return Backup(
            ledger: try File(path: rig.ledger.path, flags: O_RDONLY).contents(limit: 1 << 20),
            gate: rig.host.state.withLock { $0 })
    }

    /// Adds an unpacked layer, a layer of chunkd, and a container on each.
    private func use(_ backup: Backup, _ seed: UInt8) async throws -> Backup {
        try await boot(ledger: backup, gate: backup) { rig in
            _ = try await rig.service.prepare("extract", parent: "", labels: [:])
            try await rig.service.commit("extract", as: "layer-\(seed)", parent: "", labels: [:])
            for parent in ["layer-\(seed)", try await rig.pull(rig.addOCIImage(seed, layers: [seed]).labels)] {
                _ = try await rig.service.prepare("on-\(parent)", parent: parent, labels: [:])
            }
            try await LedgerAudit(rig.service).sealRest()
        }
    }

    private func names(_ rig: Rig) async throws -> [UInt64: String] {
        Dictionary(uniqueKeysWithValues: try await rig.ledger.records(after: 0, limit: .max).map { ($0.id, $0.name) })
    }

    @Test("no snapshot gets the files of another, all that match stay, and no directory is removed")
    func everyPair() async throws {
        let old: Backup = try await use(Backup(), 1)
        // The last two have reused the numbers, after a restore and after a total loss.
        let backups: [Backup] = try await [Backup(), old, use(old, 2), use(old, 3), use(Backup(), 4)]
        var owners: [[UInt64: String]] = []
        for backup in backups { try await boot(ledger: backup, gate: backup) { owners.append(try await names($0)) } }
        #expect(owners.map(\.count) == [0, 4, 8, 8, 4])
        for (ledger, rows) in zip(backups, owners) {
            for (gate, files) in zip(backups, owners) {
                try await boot(ledger: ledger, gate: gate) { rig in
                    let expected: [UInt64: String] = rows.filter { id, name in
                        files[id] == name || files[id] == nil && name.hasPrefix("sha256:")
                    }
                    #expect(try await names(rig) == expected)
                    #expect(try await rig.service.cleanup() == 0)
                    let unlisted: [UInt64] = try await LedgerAudit(rig.service).inventory(checksData: false)
                        .filter { $0.state == .unlisted }.map(\.id)
                    #expect(Set(unlisted) == Set(files.keys).subtracting(expected.keys))
                    #expect((rig.ledger.damage == nil) == unlisted.isEmpty)
                    _ = try await rig.service.prepare("new", parent: "", labels: [:])
                    #expect(try await rig.ledger.record("new").id > files.keys.max() ?? 0)
                }
            }
        }
    }

    @Test("a restart of chunkgate neither ends the audit nor lets foreign files pass", arguments: 0..<4)
    func gateRestarts(afterRequests count: Int) async throws {
        let ledger = try await use(Backup(), 1)
        var other = try await use(Backup(), 2)
        other.gate.outages = Array(repeating: false, count: count) + [true, true, true]
        try await boot(ledger: ledger, gate: other) { rig throws in #expect(try await names(rig).isEmpty) }
    }

    @Test("a layer that was copied while containerd unpacked it is dropped")
    func unfinishedLayer() async throws {
        let early: Backup = try await boot(ledger: Backup(), gate: Backup()) { rig in
            _ = try await rig.service.prepare("extract-1 a", parent: "", labels: [:])
            try await LedgerAudit(rig.service).sealRest()
        }
        let late: Backup = try await boot(ledger: early, gate: early) {
            try await $0.service.commit("extract-1 a", as: "a", parent: "", labels: [:])
        }
        try await boot(ledger: late, gate: early) { rig throws in #expect(try await names(rig).isEmpty) }
    }

    @Test("the inventory names the layers whose data is lost, and fetches none")
    func incompleteLayers() async throws {
        let rig = try Rig()
        let image = rig.addOCIImage(1, layers: [1, 2])
        let top: String = try await rig.pull(image.labels)
        rig.host.state.withLock { $0.lost = [image.chains[1]] }
        let entries: [InventoryEntry] = try await LedgerAudit(rig.service).inventory(checksData: true)
        #expect(entries.filter { $0.state == .incomplete }.map(\.name) == [top])
        #expect(entries.compactMap { InventoryEntry($0.info) } == entries)
        #expect(rig.host.state.withLock { $0.refetched.isEmpty })

        rig.host.state.withLock { $0.addFailure = SnapshotError(.unavailable, "cannot mount") }
        #expect(try await LedgerAudit(rig.service).inventory(checksData: true).allSatisfy { $0.state == .incomplete })
    }
}
