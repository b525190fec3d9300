internal import GRDB

/// The tables: docs/internals/formats/store.md, "The catalogue". Migrations are only ever added.
enum Schema {
    static var migrator: DatabaseMigrator {
        var migrator = DatabaseMigrator()
        migrator.registerMigration("1") { database in
            try database.create(table: "image") { table in
                table.primaryKey("manifest", .text)
                table.column("repository", .text).notNull()
                table.column("lastUsed", .double).notNull()
                table.column("pinned", .boolean).notNull()
                table.column("bootstrapSize", .integer).notNull()
            }
            try database.create(table: "reference") { table in
                table.primaryKey("name", .text)
                table.column("manifest", .text).notNull().indexed().references("image", onDelete: .cascade)
            }
            try database.create(table: "blob") { table in
                table.autoIncrementedPrimaryKey("id")
                table.column("digest", .text).notNull()
                table.column("indexDigest", .text).notNull()
                table.column("rawSize", .integer).notNull()
                table.column("chunkCount", .integer).notNull()
                table.column("hasPlaces", .boolean).notNull()
                table.uniqueKey(["digest", "indexDigest"])
            }
            try database.create(table: "imageBlob") { table in
                table.column("manifest", .text).notNull().references("image", onDelete: .cascade)
                table.column("position", .integer).notNull()
                table.column("blob", .integer).notNull().indexed().references("blob")
                table.primaryKey(["manifest", "position"])
            }
            // Content → locations. The first eight bytes of a digest are enough to name content. The gate hashes every
            // copied chunk, so two contents with the same eight bytes cost only a fetch.
            try database.create(table: "place", options: .withoutRowID) { table in
                table.column("content", .integer).notNull()
                table.column("blob", .integer).notNull()
                table.column("chunk", .integer).notNull()
                table.primaryKey(["content", "blob", "chunk"])
            }
        }
        return migrator
    }

    /// The tables that survive damage. Blobs and their locations are restored from the images' stored files.
    static let salvaged: [SalvagedTable] = ["image", "reference", "origin", "layerSource", "pull"].map {
        SalvagedTable($0)
    }

    /// An image whose own row is lost keeps its names and repositories.
    static func mend(_ database: Database) throws {
        try database.execute(
            sql: """
                INSERT OR IGNORE INTO image (manifest, repository, lastUsed, pinned, bootstrapSize)
                SELECT manifest, '', strftime('%s'), 0, 0
                FROM (SELECT manifest FROM origin UNION SELECT manifest FROM reference)
                """)
    }

    /// Adds the optional tables and indexes. They are outside the migrator, so that the previous release can still open
    /// the file.
    /// - Parameter isAlone: the disk is full. Missing tables are kept in memory then.
    static func extend(_ database: Database, isAlone: Bool) throws {
        if try !database.tableExists("origin") {
            if isAlone { try database.execute(sql: "PRAGMA temp_store = MEMORY") }
            try database.create(table: "origin", options: isAlone ? .temporary : []) { table in
                let manifest = table.column("manifest", .text).notNull()
                // A table in memory cannot refer to a table in the file.
                if !isAlone { manifest.references("image", onDelete: .cascade) }
                table.column("repository", .text).notNull()
                table.column("provenAt", .double).notNull()
                table.primaryKey(["manifest", "repository"])
            }
        }
        if try !database.tableExists("layerSource") {
            if isAlone { try database.execute(sql: "PRAGMA temp_store = MEMORY") }
            try database.create(table: "layerSource", options: isAlone ? .temporary : []) { table in
                table.column("digest", .text).notNull()
                table.column("repository", .text).notNull()
                table.primaryKey(["digest", "repository"])
            }
        }
        if try !database.tableExists("pull") {
            if isAlone { try database.execute(sql: "PRAGMA temp_store = MEMORY") }
            try database.create(table: "pull", options: isAlone ? .temporary : []) { table in
                table.column("repository", .text).notNull()
                table.column("digest", .text).notNull()
                table.column("pulledAt", .double).notNull()
                table.column("isActive", .boolean).notNull()
                table.column("layers", .text)
                table.primaryKey(["repository", "digest"])
            }
        }
        if !isAlone {
            try database.execute(
                sql: """
                    CREATE INDEX IF NOT EXISTS place_on_blob ON place (blob);
                    CREATE INDEX IF NOT EXISTS image_on_pinned ON image (manifest) WHERE pinned
                    """)
        }
    }
}
