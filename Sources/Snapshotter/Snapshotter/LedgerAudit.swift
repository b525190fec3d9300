internal import Concurrency
internal import Containerd
internal import LinuxSystem
internal import Logging

/// Compares the ledger with chunkgate's directories, either of which may be lost or come from a backup:
/// docs/internals/formats/store.md, "Seals".
struct LedgerAudit {
    private let ledger: SnapshotLedger
    private let host: any SnapshotHost
    private let logger: Logger

    /// Containers are sealed in the background, so that their start does not wait for the disk.
    private static let sealInterval: Duration = .seconds(60)

    init(_ service: SnapshotService) { (ledger, host, logger) = (service.ledger, service.host, service.logger) }

    /// Parents come before their children.
    private func records() async throws -> [SnapshotRecord] { try await ledger.records(after: 0, limit: .max) }

    /// Drops the snapshots whose files are gone or are not theirs, and removes no directory. Call it before serving.
    func run() async throws {
        let all: [SnapshotRecord] = try await records()
        let present: Set<UInt64>
        do { present = Set(try await awaitDirectories()) } catch {
            guard all.isEmpty else { throw error }
            return
        }
        let seals: [UInt64: UInt64] = try await ledger.seals()
        var whole: [String: SnapshotRecord] = [:]
        var lost: [SnapshotRecord] = []
        for record in all {
            let chain: [SnapshotRecord] = Array(sequence(first: record) { $0.parent.flatMap { whole[$0] } })
            if chain.last?.parent == nil,
                await isIntact(chain, isPresent: present.contains(record.id), seal: seals[record.id])
            {
                whole[record.name] = record
            } else {
                lost.append(record)
            }
        }
        let highest: UInt64 = present.max() ?? 0
        if try await highest > ledger.lastID() || lost.contains(where: { present.contains($0.id) }) {
            let reason: String = "the ledger and the snapshots' directories are from different times"
            logger.critical("\(reason): see docs/operate/storage.md, Lost or restored data")
            try await ledger.keepDirectories(through: highest, because: reason)
        }
        for record in lost.reversed() { _ = try await ledger.remove(record.name) }
        if !lost.isEmpty {
            logger.error("snapshots without their files were dropped", metadata: ["count": "\(lost.count)"])
        }
    }

    /// Waits for as long as chunkgate is away.
    private func awaitDirectories() async throws -> [UInt64] {
        while true {
            do throws(SnapshotError) { return try await host.directories() } catch {
                guard error == GateLink.unavailable else { throw error }
            }
            try await Task.sleep(for: .milliseconds(100))
        }
    }

    private func isIntact(_ chain: [SnapshotRecord], isPresent: Bool, seal: UInt64?) async -> Bool {
        let record: SnapshotRecord = chain[0]
        if record.nativeImage != nil { return true }
        // A layer can be fetched again, and a new container's directory is made when it is mounted.
        guard isPresent else { return record.isLayer || (record.kind != .committed && seal == nil) }
        // The first attempt fails if chunkgate's worker is replaced meanwhile.
        for _ in 0..<2 {
            do throws(SnapshotError) {
                if record.isLayer {
                    try await LayerStack(records: chain, host: host).addFirst(isRestored: true)
                } else if let seal {
                    return try await host.seal(of: record.id) ?? seal == seal
                }
                return true
            } catch {
                if error.code == .exists { return false }
                if error.code == .notFound { return record.isLayer }
                logger.warning("a snapshot was not checked", metadata: ["key": "\(record.name)", "error": "\(error)"])
                if error == GateLink.unavailable {
                    _ = await tolerating("cannot list the snapshots") { try await awaitDirectories() }
                }
            }
        }
        // An error of the disk may pass, and fails mounts while it lasts.
        return true
    }

    /// Seals containers, and the layers that an earlier release has committed.
    func sealRest() async throws {
        let known: [UInt64: UInt64] = try await ledger.seals()
        var seals: [UInt64: UInt64] = [:]
        for record in try await records() where record.image == nil && known[record.id] == nil {
            guard record.kind == .committed || SnapshotClient(of: record) != .unpacker else { continue }
            do throws(SnapshotError) { seals[record.id] = try await host.seal(of: record.id) } catch {
                // Most views have no directory.
                if error.code != .notFound { ToleratedErrors.note("cannot seal a snapshot", error) }
            }
        }
        if !seals.isEmpty { try await ledger.write { [seals] in try SnapshotLedger.note(seals: seals, $0) } }
    }

    func keepSealing() async throws {
        while true {
            await tolerating("cannot record the seals of snapshots") { try await sealRest() }
            try await Task.sleep(for: Self.sealInterval)
        }
    }

    /// - Parameter checksData: whether to find the incomplete layers, which mounts each.
    func inventory(checksData: Bool) async throws -> [InventoryEntry] {
        // In this order, since a new snapshot has its row before its directory.
        let present: [UInt64] = try await host.directories()
        let all: [SnapshotRecord] = try await records()
        let (known, firstID) = (Set(all.map(\.id)), try await ledger.firstID())
        var entries: [InventoryEntry] = present.filter { $0 < firstID && !known.contains($0) }
            .map { InventoryEntry(id: $0, name: "", state: .unlisted) }
        for record in all {
            var state: InventoryEntry.State = record.kind == .active ? .writable : .readOnly
            if checksData, try await !isUsable(record) { state = .incomplete }
            entries.append(InventoryEntry(id: record.id, name: record.name, state: state))
        }
        return entries
    }

    /// One layer that cannot be mounted must not fail the repair of all others. A chunkgate that is away must.
    private func isUsable(_ record: SnapshotRecord) async throws -> Bool {
        for _ in 0..<2 {
            do { return try await isComplete(record) } catch { ToleratedErrors.note("cannot check a layer", error) }
            _ = try await host.directories()
        }
        return false
    }

    private func isComplete(_ record: SnapshotRecord) async throws -> Bool {
        if let image: SnapshotRecord.Image = record.nativeImage { return try await host.isComplete(image) }
        guard record.isLayer else { return true }
        let stack = LayerStack(records: try await ledger.chain(record.name), host: host)
        do throws(SnapshotError) {
            try await stack.addFirst(isRestored: true)
            return try await host.mountLayers([record.id])
        } catch {
            // Swift 6.2 crashes on a `where` clause here.
            guard error.code == .notFound else { throw error }
            return false
        }
    }
}
