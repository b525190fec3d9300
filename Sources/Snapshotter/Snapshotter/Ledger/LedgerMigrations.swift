internal import GRDB

/// chunksnap's migrations, which bring the ledger of any release to the present schema:
/// docs/internals/formats/store.md, "The ledger". A release refuses a ledger with a migration that it does not know, so
/// a new one must raise `storedFormat`. The tables `pending` and `seal` are created on first use instead.
enum LedgerMigrations {
    /// - Parameter firstID: the first snapshot number of a new ledger.
    static func migrator(firstID: UInt64) -> DatabaseMigrator {
        var migrator = DatabaseMigrator()
        migrator.registerMigration("1") { database in
            try database.create(table: "snapshot") { table in
                table.autoIncrementedPrimaryKey("id")
                table.column("name", .text).notNull().unique()
                table.column("parent", .integer).indexed().references("snapshot", onDelete: .restrict)
                table.column("kind", .text).notNull()
                table.column("created", .integer).notNull()
                table.column("updated", .integer).notNull()
                table.column("image", .text).indexed()
                table.column("reference", .text)
                table.column("bytes", .integer).notNull()
                table.column("inodes", .integer).notNull()
            }
            try database.create(table: "label", options: .withoutRowID) { table in
                table.column("snapshot", .integer).notNull().references("snapshot", onDelete: .cascade)
                table.column("key", .text).notNull()
                table.column("value", .text).notNull()
                table.primaryKey(["snapshot", "key"])
            }
            try database.create(table: "ledger") { table in table.column("firstID", .integer).notNull() }
            try database.execute(sql: "INSERT INTO ledger VALUES (?)", arguments: [Int64(clamping: firstID)])
            try database.execute(
                sql: "INSERT INTO sqlite_sequence (name, seq) VALUES ('snapshot', ?)",
                arguments: [Int64(clamping: firstID) - 1])
        }
        migrator.registerMigration("2") { database in
            // Most snapshots have no parent or no image. They get no entry in these indexes, so that a change has fewer
            // pages to sync.
            for column in ["parent", "image"] {
                try database.drop(index: "snapshot_on_\(column)")
                try database.create(
                    index: "snapshot_with_\(column)", on: "snapshot", columns: [column],
                    condition: Column(column) != nil)
            }
        }
        return migrator
    }
}
