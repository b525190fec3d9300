internal import GRDB

/// Which directory each row means: docs/internals/formats/store.md, "Seals". The table is made on first use and is no
/// migration, so that earlier releases still open the file.
extension SnapshotLedger {
    func seals() async throws -> [UInt64: UInt64] {
        try await read { database in
            guard try database.tableExists("seal") else { return [:] }
            var seals: [UInt64: UInt64] = [:]
            for row in try Row.fetchAll(database, sql: "SELECT snapshot, CAST(value AS INTEGER) FROM seal") {
                seals[UInt64(bitPattern: row[0] as Int64)] = UInt64(bitPattern: row[1] as Int64)
            }
            return seals
        }
    }

    /// A snapshot that is gone gets none, and one that has a seal keeps it.
    static func note(seals: [UInt64: UInt64], _ database: Database) throws {
        try database.execute(
            sql: """
                CREATE TABLE IF NOT EXISTS seal (
                    snapshot INTEGER PRIMARY KEY REFERENCES snapshot ON DELETE CASCADE, value INTEGER NOT NULL)
                """)
        for (id, seal) in seals {
            try database.cachedStatement(sql: "INSERT OR IGNORE INTO seal SELECT id, ? FROM snapshot WHERE id = ?")
                .execute(arguments: [Int64(bitPattern: seal), Int64(clamping: id)])
        }
    }

    /// The highest number that this ledger has given out or skipped.
    func lastID() async throws -> UInt64 {
        let sql: String = "SELECT max(seq) FROM sqlite_sequence WHERE name = 'snapshot'"
        return UInt64(clamping: try await read { try Int64.fetchOne($0, sql: sql) } ?? 0)
    }
}
