internal import GRDB

/// What containerd has recorded and chunksnap has not finished: docs/internals/formats/containerd.md, "Pending layers".
/// The table is made on first use and is no migration, so that earlier releases still open the file.
extension SnapshotLedger {
    func notePending(_ key: PendingTable.Key, since: Int64) async throws {
        try await write { database in
            try database.execute(
                sql: """
                    CREATE TABLE IF NOT EXISTS pending (
                        namespace TEXT NOT NULL, name TEXT NOT NULL, since INTEGER NOT NULL, PRIMARY KEY (namespace, name)
                    ) WITHOUT ROWID;
                    DELETE FROM pending WHERE since < ?;
                    INSERT OR REPLACE INTO pending VALUES (?, ?, ?)
                    """, arguments: [since - PendingTable.failureTime, key.namespace, key.name, since])
        }
    }

    func forgetPending(_ key: PendingTable.Key) async throws {
        try await write { database in
            guard try database.tableExists("pending") else { return }
            try database.execute(
                sql: "DELETE FROM pending WHERE namespace = ? AND name = ?", arguments: [key.namespace, key.name])
        }
    }

    /// The pending layers that have not become snapshots, with their times.
    func pendingLayers(since: Int64) async throws -> [PendingTable.Key: Int64] {
        try await read { database in
            guard try database.tableExists("pending") else { return [:] }
            let rows: [Row] = try Row.fetchAll(
                database,
                sql: """
                    SELECT CAST(namespace AS TEXT), CAST(name AS TEXT), CAST(since AS INTEGER) FROM pending
                    WHERE since >= ? AND name NOT IN (SELECT name FROM live)
                    """, arguments: [since])
            return Dictionary(rows.map { (PendingTable.Key(namespace: $0[0], name: $0[1]), $0[2]) }) { first, _ in first
            }
        }
    }
}
