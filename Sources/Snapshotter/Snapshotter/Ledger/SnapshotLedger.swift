package import Catalogue
internal import ChunkCore
internal import GRDB
internal import LinuxSystem
internal import Synchronization

/// The list of container snapshots, in an SQLite database of its own: docs/internals/formats/store.md. Unlike the
/// catalogue, it is the source of truth: containerd keeps the names of our snapshots, and expects them to exist after
/// any crash. So every change is durable when its call returns, except a removal on a full disk.
///
/// Thread-safe. Every change is one transaction; all calls run one after the other on GRDB's own queue.
package final class SnapshotLedger: Sendable {
    package let path: String
    package let condition: DatabaseCondition
    private let file: DatabaseFile
    private let watch: DamageWatch
    /// The disk has no room to open or rebuild the file. Snapshots can only be read and removed.
    private let isInMemory: Bool
    /// The database. It is durable: SQLite syncs before a transaction returns.
    let database: any DatabaseWriter
    /// Numbers of active snapshots, by name. They save a query at the start of each commit.
    private let active = Mutex<[String: UInt64]>([:])

    /// It changes only on the database's queue.
    let committed: Mutex<CommittedSnapshots> = Mutex(CommittedSnapshots())

    /// The `firstID` that a full disk had no room for.
    private let unsavedFirstID: Mutex<UInt64?> = Mutex(nil)

    /// Limit of `active`. The numbers of other snapshots are looked up in the database.
    private static let maxActive = 4096

    /// Limit of ancestors. A longer chain is taken for a circle, since containerd allows only 128 layers.
    package static let maxDepth = 1024

    /// Opens or makes the database at `path`. Blocking: call it at start.
    /// - Parameter firstID: the first number for a new or rebuilt ledger, 1 or more. It must be above the numbers of all
    ///   directories of earlier ledgers.
    package init(path: String, firstID: UInt64) throws(CatalogueError) {
        self.path = path
        file = LedgerFile.at(path, firstID: firstID)
        (database, condition) = try file.open()
        watch = DamageWatch(file, condition)
        isInMemory = database.path != path
        if isInMemory, case .withoutSpace(let reason) = condition {
            _ = watch.noting(CatalogueError(.corrupt, "\(reason); the disk is full, so free some space first"))
        }
    }

    /// Damage that an operator has to deal with.
    package var damage: DatabaseDamage? { watch.current }

    /// The lowest number of a directory that may be removed for having no snapshot. Those below it are older than a
    /// loss of rows, and containers may still use them. That ends when the operator deletes the damaged file.
    func firstID() async throws -> UInt64 {
        if let id: UInt64 = unsavedFirstID.withLock({ $0 }) { return id }
        if try await read({ try $0.tableExists("salvage") }), !isInMemory, try file.damagedFiles().isEmpty {
            do {
                try await write { try $0.execute(sql: "UPDATE ledger SET firstID = 1; DROP TABLE IF EXISTS salvage") }
            } catch let error as CatalogueError where file.lacksSpace(error) { return 1 }
        }
        return try await read { try Int64.fetchOne($0, sql: "SELECT firstID FROM ledger") }.map(UInt64.init) ?? .max
    }

    /// Does for a ledger that is intact, but does not match the directories, what a rebuild does for a damaged one.
    func keepDirectories(through id: UInt64, because reason: String) async throws {
        let (marker, last): (String, Int64) = (path + ".damaged-1", min(Int64(clamping: id), .max - 1))
        do {
            if !Directory.exists(marker) { try Directory.replaceFile(marker, []) }
            try await write { database in
                try database.execute(
                    sql: """
                        UPDATE sqlite_sequence SET seq = max(seq, ?) WHERE name = 'snapshot';
                        UPDATE ledger SET firstID = max(firstID, ?);
                        DROP TABLE IF EXISTS salvage;
                        CREATE TABLE salvage (reason TEXT NOT NULL, isComplete BOOLEAN NOT NULL);
                        INSERT INTO salvage VALUES (?, 0)
                        """, arguments: [last, last + 1, reason])
            }
            watch.noteLoss(reason, setAside: marker)
        } catch  where file.lacksSpace(CatalogueError(error, path: path)) {
            unsavedFirstID.withLock { $0 = UInt64(last + 1) }
        }
    }

    // MARK: - Changing

    /// Adds a snapshot. Its parent must exist and be committed. Its name must be new.
    /// - Returns: the snapshot with its number, and its ancestors, nearest first.
    package func add(_ record: SnapshotRecord) async throws -> (SnapshotRecord, ancestors: [SnapshotRecord]) {
        let result = try await write { [self] database in
            guard try Self.id(of: record.name, database) == nil else {
                throw SnapshotError(.exists, "snapshot \(record.name) already exists")
            }
            let ancestors = try record.parent.map { try chain($0, database) } ?? []
            if let parent = ancestors.first, parent.kind != .committed {
                throw SnapshotError(
                    .precondition, "parent \(parent.name) is \(parent.kind.rawValue), expected committed")
            }
            try Self.execute(
                database,
                """
                INSERT INTO snapshot (name, parent, kind, created, updated, image, reference, bytes, inodes)
                VALUES (?, ?, ?, ?, ?, ?, ?, 0, 0)
                """,
                [
                    record.name, ancestors.first.map { Int64($0.id) }, record.kind.rawValue, record.created,
                    record.updated, record.image?.content.hex, record.image?.origin,
                ])
            var added = record
            added.id = UInt64(database.lastInsertedRowID)
            try Self.insertLabels(record.labels, of: database.lastInsertedRowID, database)
            return (added, ancestors)
        }
        if record.kind == .active {
            active.withLock { if $0.count < Self.maxActive { $0[record.name] = result.0.id } }
        }
        return result
    }

    /// The number of an active snapshot. The snapshot may be committed or removed before the number is used.
    package func activeID(_ name: String) async throws -> UInt64 {
        if let id = active.withLock({ $0[name] }) { return id }
        let record = try await record(name)
        guard record.kind == .active else { throw Self.notActive(record) }
        return record.id
    }

    private static func notActive(_ record: SnapshotRecord) -> SnapshotError {
        SnapshotError(.precondition, "snapshot \(record.name) is \(record.kind.rawValue), expected active")
    }

    /// Commits an active snapshot under another name, and replaces its labels.
    /// - Parameter parent: the snapshot's parent, if containerd names it. A snapshot cannot get another parent here:
    ///   files that it deletes would come back.
    package func commit(
        _ key: String, as name: String, parent: String?, labels: [String: String], usage: SnapshotRecord.Usage,
        seal: UInt64? = nil, at time: Int64
    ) async throws {
        active.withLock { $0[key] = nil }
        try await write { database in
            let record = try Self.record(key, database)
            guard record.kind == .active else { throw Self.notActive(record) }
            guard record.labels[SnapshotService.postponedLabel] == nil else {
                throw SnapshotError(.precondition, "snapshot \(key) has no files, since it could not be mounted")
            }
            guard try Self.id(of: name, database) == nil else {
                throw SnapshotError(.exists, "snapshot \(name) already exists")
            }
            if let parent, parent != record.parent {
                throw SnapshotError(
                    .invalid,
                    "snapshot \(key) has parent \(record.parent ?? "none"), not \(parent), and keeps it: remove `rebase` "
                        + "from this plugin's capabilities")
            }
            try Self.execute(
                database,
                """
                UPDATE snapshot SET name = ?, kind = ?, created = ?, updated = ?, bytes = ?, inodes = ? WHERE id = ?
                """,
                [
                    name, SnapshotRecord.Kind.committed.rawValue, time, time, Int64(clamping: usage.bytes),
                    Int64(clamping: usage.inodes), Int64(record.id),
                ])
            try Self.setLabels(labels, of: Int64(record.id), database)
            if let seal { try Self.note(seals: [record.id: seal], database) }
        }
    }

    /// Removes a snapshot without children. Returns it, and whether other snapshots of its image are left.
    ///
    /// Removals are what frees a full disk, so there they take effect in memory and are written as soon as possible.
    /// A restart before that brings the rows back, and containerd, which has forgotten them, removes them again.
    /// Reserving space would not do, since btrfs allocates new blocks even to overwrite a file.
    package func remove(_ name: String) async throws -> (SnapshotRecord, imageIsLeft: Bool) {
        active.withLock { $0[name] = nil }
        return try await read { [self] database in
            let record = try Self.record(name, database)
            let child = try String.fetchOne(
                database.cachedStatement(sql: "SELECT name FROM live WHERE parent = ? LIMIT 1"),
                arguments: [Int64(record.id)])
            if let child {
                throw SnapshotError(.precondition, "cannot remove snapshot \(name): it has a child, \(child)")
            }
            committed.withLock { $0.forget(name) }
            try Self.execute(database, "INSERT INTO removed VALUES (?)", [Int64(record.id)])
            do { try change(database) { _ in } } catch {
                guard file.lacksSpace(CatalogueError(error, path: path)) else {
                    try Self.execute(database, "DELETE FROM removed WHERE id = ?", [Int64(record.id)])
                    throw error
                }
                if try Table("removed").fetchCount(database) == 1, !isInMemory { writeRemovalsLater() }
            }
            let left = try record.image.map { image in
                try Int.fetchOne(
                    database, sql: "SELECT count(*) FROM live WHERE image = ?", arguments: [image.content.hex])
            }
            return (record, (left ?? 0) ?? 0 > 0)
        }
    }

    private func writeRemovalsLater() {
        Task { [weak self] in
            repeat { try await Task.sleep(for: .seconds(1)) } while await self?.writeRemovals() == false
        }
    }

    /// False while the disk is still full.
    private func writeRemovals() async -> Bool { (try? await write { _ in true }) ?? false }

    /// Replaces the labels.
    package func update(_ name: String, labels: [String: String], at time: Int64) async throws -> SnapshotRecord {
        try await write { [self] database in
            let id = Int64(try Self.record(name, database).id)
            committed.withLock { $0.forget(name) }
            try database.execute(sql: "UPDATE snapshot SET updated = ? WHERE id = ?", arguments: [time, id])
            try Self.setLabels(labels, of: id, database)
            return try Self.record(name, database)
        }
    }

    // MARK: - Rows

    static let selection = """
        SELECT snapshot.*, (SELECT name FROM snapshot AS above WHERE above.id = snapshot.parent) AS parentName
        FROM live AS snapshot
        """

    private static func id(of name: String, _ database: Database) throws -> Int64? {
        try Int64.fetchOne(
            database.cachedStatement(sql: "SELECT id FROM snapshot WHERE name = ?"), arguments: [name])
    }

    /// Runs a statement that is compiled once per connection, since containerd repeats its requests thousands of times.
    private static func execute(_ database: Database, _ sql: String, _ arguments: StatementArguments) throws {
        try database.cachedStatement(sql: sql).execute(arguments: arguments)
    }

    static func record(_ name: String, _ database: Database) throws -> SnapshotRecord {
        let row = try Row.fetchOne(
            database.cachedStatement(sql: selection + " WHERE snapshot.name = ?"), arguments: [name])
        guard let row else { throw SnapshotError(.notFound, "snapshot \(name) does not exist") }
        return try record(row, database)
    }

    /// A snapshot whose number a query has just returned.
    func listed(_ id: Int64, _ database: Database) throws -> SnapshotRecord {
        if let known: SnapshotRecord = committed.withLock({ $0[UInt64(clamping: id)] }) { return known }
        let statement: Statement = try database.cachedStatement(sql: Self.selection + " WHERE snapshot.id = ?")
        guard let row = try Row.fetchOne(statement, arguments: [id]) else {
            throw CatalogueError(.corrupt, "snapshot \(id) is only in an index")
        }
        let record: SnapshotRecord = try Self.record(row, database)
        committed.withLock { $0.note(record) }
        return record
    }

    /// Like `record`, but reads a committed snapshot only once.
    func remembered(_ name: String, _ database: Database) throws -> SnapshotRecord {
        if let known = committed.withLock({ $0[name] }) { return known }
        let record = try Self.record(name, database)
        committed.withLock { $0.note(record) }
        return record
    }

    func chain(_ name: String, _ database: Database) throws -> [SnapshotRecord] {
        var chain = [try remembered(name, database)]
        while let parent = chain.last?.parent {
            guard chain.count < Self.maxDepth else {
                throw SnapshotError(.precondition, "snapshot \(name) has more than \(Self.maxDepth) ancestors")
            }
            chain.append(try remembered(parent, database))
        }
        return chain
    }

    static func record(_ row: Row, _ database: Database) throws -> SnapshotRecord {
        let id: Int64 = row["id"]
        let labels = try Row.fetchAll(
            database.cachedStatement(sql: "SELECT key, value FROM label WHERE snapshot = ?"), arguments: [id])
        guard let kind = SnapshotRecord.Kind(rawValue: row["kind"]) else {
            throw CatalogueError(.corrupt, "snapshot \(id) has kind \(row["kind"] as String)")
        }
        guard ((row["parentName"] as String?) == nil) == ((row["parent"] as Int64?) == nil) else {
            throw CatalogueError(.corrupt, "snapshot \(id) lacks its parent")
        }
        var record = SnapshotRecord(
            id: UInt64(id), name: row["name"], parent: row["parentName"], kind: kind, created: row["created"],
            labels: Dictionary(uniqueKeysWithValues: labels.map { ($0[0] as String, $0[1] as String) }))
        record.updated = row["updated"]
        record.usage = .init(
            bytes: UInt64(clamping: row["bytes"] as Int64), inodes: UInt64(clamping: row["inodes"] as Int64))
        if let hex = row["image"] as String? {
            guard let image = SnapshotRecord.Image(content: hex, origin: row["reference"] ?? "") else {
                throw CatalogueError(.corrupt, "snapshot \(id) has image \(hex)")
            }
            record.image = image
        }
        return record
    }

    private static func setLabels(_ labels: [String: String], of id: Int64, _ database: Database) throws {
        try execute(database, "DELETE FROM label WHERE snapshot = ?", [id])
        try insertLabels(labels, of: id, database)
    }

    private static func insertLabels(_ labels: [String: String], of id: Int64, _ database: Database) throws {
        for (key, value) in labels {
            try execute(database, "INSERT INTO label (snapshot, key, value) VALUES (?, ?, ?)", [id, key, value])
        }
    }

    /// Reads without a transaction, which would cost more than most queries. Nothing changes while `body` runs, since
    /// there is only one connection.
    func read<Value: Sendable>(_ body: @escaping @Sendable (Database) throws -> Value) async throws -> Value {
        do { return try await database.writeWithoutTransaction(body) } catch { throw described(error) }
    }

    func write<Value: Sendable>(_ body: @escaping @Sendable (Database) throws -> Value) async throws -> Value {
        try await read { [self] in try change($0, body) }
    }

    /// Runs a transaction, which also writes the pending removals, children first.
    private func change<Value>(_ database: Database, _ body: (Database) throws -> Value) throws -> Value {
        guard !isInMemory else {
            throw CatalogueError(.noSpace, "\(path) was opened on a full disk: free space and restart chunksnap")
        }
        var result: Value?
        try database.inTransaction(.immediate) {
            for id in try Int64.fetchAll(database.cachedStatement(sql: "SELECT id FROM removed ORDER BY id DESC")) {
                try Self.execute(database, "DELETE FROM snapshot WHERE id = ?", [id])
                try Self.execute(database, "DELETE FROM removed WHERE id = ?", [id])
            }
            result = try body(database)
            return .commit
        }
        guard let result else { preconditionFailure("a committed transaction has a result") }
        return result
    }

    private func described(_ error: any Error) -> any Error {
        error is SnapshotError ? error : watch.noting(error)
    }
}

/// The columns `image` and `reference`. A layer of an OCI image has its chain ID in the first, and the manifest behind
/// the reference in the second. An older chunksnap finds no such image, and says so; it never shows other layers.
extension SnapshotRecord.Image {
    var origin: String { chain == nil ? reference : "\(reference) \(manifest.hex)" }

    init?(content hex: String, origin: String) {
        let parts = origin.split(separator: " ", omittingEmptySubsequences: false)
        guard let content = Digest(hex: hex) else { return nil }
        guard parts.count == 2 else {
            self.init(manifest: content, reference: origin)
            return
        }
        guard let manifest = Digest(hex: parts[1]) else { return nil }
        self.init(manifest: manifest, reference: String(parts[0]), chain: content)
    }
}
