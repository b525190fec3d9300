package import ChunkCore
internal import GRDB
internal import LinuxSystem

/// The record of this node's images, in an SQLite database in WAL mode. It is never the source of truth: only the
/// gate's maps say which chunks are resident, and a lost catalogue is made again from the stored manifests.
///
/// Thread-safe. Every asynchronous call runs on GRDB's own queues, not on the cooperative pool.
package final class Catalogue: Sendable {
    package let path: String
    package let condition: DatabaseCondition
    private let pool: any DatabaseWriter
    private let watch: DamageWatch

    /// Rows per insert transaction. With 2,000 rows of 1.5 µs each, a writer's turn takes 3 ms.
    static let batch = 2000

    /// Limit of repositories that are kept per image. Those that were proven last are kept.
    package static let maxOrigins = 8

    /// Opens or makes the database at `path`. Blocking: call it at start.
    ///
    /// A newer schema is refused (`newerSchema`). A damaged file is rebuilt from its readable rows. On a full disk
    /// the database is kept in memory if necessary, since without it nothing could be removed from the disk.
    package init(path: String) throws(CatalogueError) {
        self.path = path
        var file = DatabaseFile(path, label: "catalogue", Schema.migrator)
        (file.tables, file.extend, file.mend) = (Schema.salvaged, Schema.extend, Schema.mend)
        do throws(CatalogueError) { (pool, condition) = try file.open() } catch  where file.lacksSpace(error) {
            pool = try file.inMemory()
            condition = .withoutSpace(reason: error.message)
        }
        watch = DamageWatch(file, condition)
    }

    /// Damage that an operator has to deal with.
    package var damage: DatabaseDamage? { watch.current }

    // MARK: - Images

    /// All images, by manifest digest.
    package func images() async throws(CatalogueError) -> [CatalogueImage] {
        try await read { database in
            let rows = try Row.fetchAll(database, sql: "SELECT * FROM image ORDER BY manifest")
            return try rows.compactMap { try Self.image($0, database) }
        }
    }

    /// All images, and whether each has a blob. Unlike `images`, it takes one query.
    package func manifests() async throws(CatalogueError) -> [Digest: Bool] {
        try await read { database in
            let rows = try Row.fetchCursor(
                database,
                sql: "SELECT manifest, EXISTS (SELECT * FROM imageBlob WHERE manifest = image.manifest) FROM image")
            var found: [Digest: Bool] = [:]
            while let row = try rows.next() {
                if let digest = Digest(hex: row[0] as String) { found[digest] = row[1] as Bool }
            }
            return found
        }
    }

    /// The repositories of all images.
    package func repositories() async throws(CatalogueError) -> Set<String> {
        try await read { database in
            try String.fetchSet(
                database, sql: "SELECT repository FROM origin UNION SELECT repository FROM \(Self.withoutOrigins)")
        }
    }

    private static let withoutOrigins = "image WHERE repository <> '' AND manifest NOT IN (SELECT manifest FROM origin)"

    /// The images whose only known repository is the one in their own row: 0.1.0 wrote them, or their origins were lost.
    package func imagesWithoutOrigins() async throws(CatalogueError) -> [CatalogueImage] {
        try await read { database in
            let rows = try Row.fetchAll(database, sql: "SELECT * FROM \(Self.withoutOrigins)")
            return try rows.compactMap { try Self.image($0, database) }
        }
    }

    /// Adds repositories to a recorded image. Among those that were proven at the same time, the first comes first.
    package func addOrigins(_ origins: [CatalogueOrigin], to manifest: Digest) async throws(CatalogueError) {
        try await write { try Self.record(origins, of: manifest.hex, $0) }
    }

    /// The references that begin with `prefix`, by the digests of their images.
    package func references(beginning prefix: String) async throws(CatalogueError) -> [String] {
        try await read { database in
            try String.fetchAll(
                database, sql: "SELECT name FROM reference WHERE name BETWEEN ? AND ? ORDER BY +manifest, name",
                arguments: [prefix, prefix + "\u{10FFFF}"])
        }
    }

    package func image(_ manifest: Digest) async throws(CatalogueError) -> CatalogueImage? {
        try await read { database in
            let row = try Row.fetchOne(
                database, sql: "SELECT * FROM image WHERE manifest = ?", arguments: [manifest.hex])
            return try row.flatMap { try Self.image($0, database) }
        }
    }

    /// The manifest that a reference stood for when it was last resolved.
    package func manifest(of reference: String) async throws(CatalogueError) -> Digest? {
        try await read { database in
            let hex = try String.fetchOne(
                database, sql: "SELECT manifest FROM reference WHERE name = ?", arguments: [reference])
            return hex.flatMap { Digest(hex: $0) }
        }
    }

    /// Writes an image. Its references stand for this image from now on. References and repositories that it had before
    /// stay, so that a name that stops working does not replace one that works.
    package func record(_ image: CatalogueImage) async throws(CatalogueError) {
        try await write { database in
            try database.execute(
                sql: """
                    INSERT INTO image (manifest, repository, lastUsed, pinned, bootstrapSize) VALUES (?, ?, ?, ?, ?)
                    ON CONFLICT (manifest) DO UPDATE SET
                        lastUsed = max(lastUsed, excluded.lastUsed), pinned = pinned OR excluded.pinned,
                        bootstrapSize = excluded.bootstrapSize
                    """,
                arguments: [
                    image.manifest.hex, image.repository, image.lastUsed, image.isPinned, Int64(image.bootstrapSize),
                ])
            try Self.record(image.origins, of: image.manifest.hex, database)
            for name in image.references {
                try database.execute(
                    sql: "INSERT OR REPLACE INTO reference (name, manifest) VALUES (?, ?)",
                    arguments: [name, image.manifest.hex])
            }
            try Self.record(image.blobs, of: image.manifest.hex, database)
        }
    }

    /// Replaces the blobs of an image, and forgets those that no image names any more.
    private static func record(_ blobs: [CatalogueBlob], of manifest: String, _ database: Database) throws {
        func run(_ sql: String, _ arguments: StatementArguments) throws {
            try database.cachedStatement(sql: sql).execute(arguments: arguments)
        }
        let old: [Int64] = try Int64.fetchAll(
            try database.cachedStatement(sql: "SELECT blob FROM imageBlob WHERE manifest = ? ORDER BY position"),
            arguments: [manifest])
        let new: [Int64] = try blobs.map { blob in
            if let known: Int64 = try id(of: blob.key, database) { return known }
            try run(
                "INSERT INTO blob (digest, indexDigest, rawSize, chunkCount, hasPlaces) VALUES (?, ?, ?, ?, 0)",
                [blob.key.blob.hex, blob.key.index.hex, Int64(blob.rawSize), blob.chunkCount])
            return database.lastInsertedRowID
        }
        guard new != old else { return }
        try run("DELETE FROM imageBlob WHERE manifest = ?", [manifest])
        for (position, id) in new.enumerated() {
            try run("INSERT INTO imageBlob (manifest, position, blob) VALUES (?, ?, ?)", [manifest, position, id])
        }
        for id in Set(old).subtracting(new) {
            try run("DELETE FROM blob WHERE id = ?1 AND NOT EXISTS (SELECT * FROM imageBlob WHERE blob = ?1)", [id])
            if database.changesCount > 0 { try run("DELETE FROM place WHERE blob = ?", [id]) }
        }
    }

    private static let originOrder = "ORDER BY provenAt DESC, rowid DESC"

    private static func record(_ origins: [CatalogueOrigin], of manifest: String, _ database: Database) throws {
        // The first origin is written last, so that it is the newest.
        for origin in origins.reversed() {
            try database.execute(
                sql: """
                    INSERT INTO origin (manifest, repository, provenAt) VALUES (?, ?, ?)
                    ON CONFLICT (manifest, repository) DO UPDATE SET provenAt = max(provenAt, excluded.provenAt)
                    """,
                arguments: [manifest, origin.repository, origin.provenAt])
        }
        try database.execute(
            sql: """
                DELETE FROM origin WHERE manifest = ?1 AND rowid NOT IN
                    (SELECT rowid FROM origin WHERE manifest = ?1 \(originOrder) LIMIT \(maxOrigins))
                """,
            arguments: [manifest])
    }

    /// Forgets those repositories of an image that no registry has confirmed, if there are others.
    package func removeUnprovenOrigins(of manifest: Digest) async throws(CatalogueError) {
        try await write { database in
            try database.execute(
                sql: """
                    DELETE FROM origin WHERE manifest = ?1 AND provenAt = 0
                        AND EXISTS (SELECT * FROM origin WHERE manifest = ?1 AND provenAt > 0)
                    """,
                arguments: [manifest.hex])
        }
    }

    /// Notes uses, given as Unix times in seconds. Unknown images are ignored.
    package func touch(_ uses: [(manifest: Digest, at: Double)]) async throws(CatalogueError) {
        let list = uses.map { ($0.manifest.hex, $0.at) }
        try await write { database in
            for (hex, time) in list {
                try database.execute(
                    sql: "UPDATE image SET lastUsed = max(lastUsed, ?) WHERE manifest = ?", arguments: [time, hex])
            }
        }
    }

    package func pinnedImages() async throws(CatalogueError) -> [Digest] {
        try await read { database in
            try String.fetchAll(database, sql: "SELECT manifest FROM image WHERE pinned").compactMap { Digest(hex: $0) }
        }
    }

    /// Pins or unpins an image. False when there is no such image.
    @discardableResult
    package func setPinned(_ manifest: Digest, _ isPinned: Bool) async throws(CatalogueError) -> Bool {
        try await write { database in
            try database.execute(
                sql: "UPDATE image SET pinned = ? WHERE manifest = ?", arguments: [isPinned, manifest.hex])
            return database.changesCount > 0
        }
    }

    /// Forgets an image and its references. Also forgets the blobs that no other image names, and their locations.
    package func remove(_ manifest: Digest) async throws(CatalogueError) {
        try await write { database in
            try database.execute(sql: "DELETE FROM origin WHERE manifest = ?", arguments: [manifest.hex])
            try Self.record([CatalogueBlob](), of: manifest.hex, database)
            try database.execute(sql: "DELETE FROM image WHERE manifest = ?", arguments: [manifest.hex])
        }
    }

    // MARK: - Locations

    /// Makes the chunks of a recorded blob findable by content. Writes in batches, so that no other writer waits long.
    /// Repeating the call is cheap.
    package func addLocations(of key: BlobKey, _ index: ChunkIndex) async throws(CatalogueError) {
        let state: (id: Int64, hasLocations: Bool)? = try await read { database in
            let row = try Row.fetchOne(
                database, sql: "SELECT id, hasPlaces FROM blob WHERE digest = ? AND indexDigest = ?",
                arguments: [key.blob.hex, key.index.hex])
            return row.map { ($0["id"], $0["hasPlaces"]) }
        }
        guard let state, !state.hasLocations else { return }
        var start = 0
        while start < index.count {
            let chunks = start..<min(start + Self.batch, index.count)
            try await write { database in
                // The locations of a blob that was removed meanwhile would stay for ever.
                guard try Self.id(of: key, database) == state.id else { return }
                let statement = try database.cachedStatement(
                    sql: "INSERT OR IGNORE INTO place (content, blob, chunk) VALUES (?, ?, ?)")
                for chunk in chunks {
                    try statement.execute(arguments: [Self.content(of: index[chunk].digest), state.id, chunk])
                }
            }
            start = chunks.upperBound
        }
        try await write { database in
            try database.execute(sql: "UPDATE blob SET hasPlaces = 1 WHERE id = ?", arguments: [state.id])
        }
    }

    /// The locations of each content, at most `limit` per content, in the order of `digests`.
    package func locations(of digests: [Digest], limit: Int = 8) async throws(CatalogueError) -> [[ChunkLocation]] {
        try await read { database in
            let statement = try database.cachedStatement(
                sql: """
                    SELECT blob.digest, blob.indexDigest, place.chunk FROM place JOIN blob ON blob.id = place.blob
                    WHERE place.content = ? LIMIT ?
                    """)
            return try digests.map { digest in
                try Row.fetchAll(statement, arguments: [Self.content(of: digest), limit]).compactMap { row in
                    guard let blob = Digest(hex: row[0] as String), let index = Digest(hex: row[1] as String) else {
                        return nil
                    }
                    return ChunkLocation(blob: BlobKey(blob: blob, index: index), chunk: row[2])
                }
            }
        }
    }

    // MARK: - Helpers

    /// The first eight bytes of a digest.
    private static func content(of digest: Digest) -> Int64 {
        Int64(bitPattern: digest.rawBytes.prefix(8).reduce(UInt64(0)) { $0 << 8 | UInt64($1) })
    }

    private static func id(of key: BlobKey, _ database: Database) throws -> Int64? {
        try Int64.fetchOne(
            try database.cachedStatement(sql: "SELECT id FROM blob WHERE digest = ? AND indexDigest = ?"),
            arguments: [key.blob.hex, key.index.hex])
    }

    /// Nil for a row that cannot be parsed. Such rows are ignored, since the catalogue is not the source of truth.
    private static func image(_ row: Row, _ database: Database) throws -> CatalogueImage? {
        let hex: String = row["manifest"]
        guard let manifest = Digest(hex: hex) else { return nil }
        // Statements are compiled only once, since hundreds of images are read after a restart, and readers wait for
        // that.
        func rows(_ sql: String) throws -> [Row] {
            try Row.fetchAll(try database.cachedStatement(sql: sql), arguments: [hex])
        }
        // The first name is the one that people see, so a model's branch comes before its pinned reference.
        let references: [String] = try rows(
            "SELECT name FROM reference WHERE manifest = ? ORDER BY name LIKE 'hf://%@sha256:%', name"
        ).map { $0[0] }
        let blobs = try rows(
            """
            SELECT digest, indexDigest, rawSize, chunkCount FROM imageBlob JOIN blob ON blob.id = imageBlob.blob
            WHERE manifest = ? ORDER BY position
            """
        ).compactMap { row -> CatalogueBlob? in
            guard let blob = Digest(hex: row[0] as String), let index = Digest(hex: row[1] as String) else {
                return nil
            }
            return CatalogueBlob(
                key: BlobKey(blob: blob, index: index), rawSize: UInt64(clamping: row[2] as Int64), chunkCount: row[3])
        }
        var origins = try rows("SELECT repository, provenAt FROM origin WHERE manifest = ? \(originOrder)")
            .map { CatalogueOrigin($0[0], provenAt: $0[1]) }
        let repository: String = row["repository"]
        // One of `imagesWithoutOrigins`.
        if origins.isEmpty, !repository.isEmpty { origins = [CatalogueOrigin(repository, provenAt: 0)] }
        return CatalogueImage(
            manifest: manifest, origins: origins, references: references, lastUsed: row["lastUsed"],
            isPinned: row["pinned"], bootstrapSize: UInt64(clamping: row["bootstrapSize"] as Int64), blobs: blobs)
    }

    func read<Value: Sendable>(
        _ body: @escaping @Sendable (Database) throws -> Value
    ) async throws(CatalogueError) -> Value {
        try await uncancellable { [pool] in try await pool.read(body) }
    }

    func write<Value: Sendable>(
        _ body: @escaping @Sendable (Database) throws -> Value
    ) async throws(CatalogueError) -> Value {
        try await uncancellable { [pool] in try await pool.write(body) }
    }

    /// GRDB refuses the requests of a canceled task. A canceled pull still gives the gate its image, which needs its record.
    private func uncancellable<Value: Sendable>(
        _ request: @escaping @Sendable () async throws -> Value
    ) async throws(CatalogueError) -> Value {
        do { return try await Task(operation: request).value } catch { throw watch.noting(error) }
    }
}
