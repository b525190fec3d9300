internal import Catalogue
internal import GRDB
internal import LinuxSystem

/// The ledger's tables, and what makes their rows consistent: docs/internals/formats/store.md, "The ledger".
enum LedgerFile {
    /// - Parameter firstID: the first number for a new or rebuilt ledger. Above 1, directories exist already.
    static func at(_ path: String, firstID: UInt64) -> DatabaseFile {
        var file = DatabaseFile(path, label: "snapshots", LedgerMigrations.migrator(firstID: firstID))
        file.tables = [SalvagedTable("snapshot"), SalvagedTable("label", key: "snapshot")]
        file.isDurable = true
        file.isExpected = firstID > 1
        file.mend = mend
        file.extend = { database, _ in
            if let id = try broken(database).first {
                throw CatalogueError(.corrupt, "snapshots \(path): snapshot \(id) is invalid or lacks an ancestor")
            }
            guard try Bool.fetchOne(database, sql: "SELECT firstID > 0 FROM ledger") == true else {
                throw CatalogueError(.corrupt, "snapshots \(path): no first number")
            }
            // containerd looks up each layer of a pull by this label. The index is no migration, so that earlier
            // releases still open the file. A full disk has no room for it, and lookups are then only slower.
            tolerating("cannot index the labels of snapshots") {
                try database.execute(
                    sql:
                        "CREATE INDEX IF NOT EXISTS label_of_target ON label (value) WHERE key = '\(SnapshotLedger.targetLabel)'"
                )
            }
            // Removals that are not in the file yet. Queries use the view.
            try database.execute(
                sql: """
                    CREATE TEMP TABLE removed (id INTEGER PRIMARY KEY);
                    CREATE TEMP VIEW live AS SELECT * FROM snapshot WHERE id NOT IN removed
                    """)
        }
        return file
    }

    /// The snapshots that cannot be parsed or lack an ancestor. A parent has a lower number than its children.
    private static func broken(_ database: Database) throws -> [Int64] {
        var whole: Set<Int64> = []
        var broken: [Int64] = []
        let rows = try Row.fetchCursor(
            database,
            sql: """
                SELECT id, CAST(parent AS INTEGER), CAST(kind AS TEXT), CAST(image AS TEXT), CAST(reference AS TEXT)
                FROM snapshot ORDER BY id
                """)
        while let row = try rows.next() {
            let (id, parent, kind, image): (Int64, Int64?, String?, String?) = (row[0], row[1], row[2], row[3])
            let hasValidImage: Bool =
                image.map { SnapshotRecord.Image(content: $0, origin: row[4] ?? "") != nil } ?? true
            if id > 0, parent.map(whole.contains) ?? true, SnapshotRecord.Kind(rawValue: kind ?? "") != nil,
                hasValidImage
            {
                whole.insert(id)
            } else {
                broken.append(id)
            }
        }
        return broken
    }

    @Sendable private static func mend(_ database: Database) throws {
        for id in try broken(database) {
            try database.execute(sql: "DELETE FROM snapshot WHERE id = ?", arguments: [id])
        }
        // containerd looks up the layer of a mounted image by this label, whose value is the snapshot's name.
        try database.execute(
            sql: """
                DELETE FROM label WHERE snapshot NOT IN (SELECT id FROM snapshot);
                INSERT OR IGNORE INTO label
                    SELECT id, 'containerd.io/snapshot.ref', name FROM snapshot WHERE image IS NOT NULL
                """)
    }
}
