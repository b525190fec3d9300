internal import ChunkCore
internal import GRDB
internal import Synchronization

/// Queries to the ledger. They change nothing.
extension SnapshotLedger {
    /// A snapshot and its ancestors, nearest first; `notFound` when it is not there.
    package func chain(_ name: String) async throws -> [SnapshotRecord] {
        try await read { [self] in try chain(name, $0) }
    }

    package func record(_ name: String) async throws -> SnapshotRecord {
        if let known: SnapshotRecord = committed.withLock({ $0[name] }) { return known }
        return try await read { [self] in try remembered(name, $0) }
    }

    /// Snapshots with numbers above `id`, at most `limit`, in order of their numbers.
    /// - Parameter target: if given, only those that have it as their `targetLabel`.
    package func records(after id: UInt64, limit: Int, target: String? = nil) async throws -> [SnapshotRecord] {
        try await read { [self] database in
            let labelled: String =
                "AND id IN (SELECT snapshot FROM label WHERE key = '\(Self.targetLabel)' AND value = :target)"
            let statement: Statement = try database.cachedStatement(
                sql: "SELECT id FROM live WHERE id > :id \(target == nil ? "" : labelled) ORDER BY id LIMIT :limit")
            var arguments: StatementArguments = ["id": Int64(clamping: id), "limit": limit]
            if let target { arguments += ["target": target] }
            return try Int64.fetchAll(statement, arguments: arguments).map { try listed($0, database) }
        }
    }

    /// The newest snapshots that are not committed.
    func uncommitted(limit: Int) async throws -> [SnapshotRecord] {
        try await read { [self] database in
            let sql: String = "SELECT id FROM live WHERE kind <> 'committed' ORDER BY id DESC LIMIT ?"
            return try Int64.fetchAll(database, sql: sql, arguments: [limit]).map { try listed($0, database) }
        }
    }

    /// The label with the name that containerd expects for a layer.
    static let targetLabel: String = "containerd.io/snapshot.ref"

    /// The native images that have snapshots, each once. Those of OCI images have a space in `reference`.
    package func nativeImages() async throws -> [SnapshotRecord.Image] {
        try await read { database in
            try Self.images(
                database,
                """
                SELECT image, max(reference) FROM live WHERE image IS NOT NULL AND reference NOT LIKE '% %'
                GROUP BY image ORDER BY image
                """, [])
        }
    }

    /// Whether any snapshot stands for this image.
    func hasSnapshots(of image: SnapshotRecord.Image) async throws -> Bool {
        try await read { database in
            try Bool.fetchOne(
                database, sql: "SELECT EXISTS (SELECT 1 FROM live WHERE image = ?)", arguments: [image.content.hex]
            ) ?? false
        }
    }

    private static func images(
        _ database: Database, _ sql: String, _ arguments: StatementArguments
    ) throws -> [SnapshotRecord.Image] {
        try Row.fetchAll(database, sql: sql, arguments: arguments).compactMap { row in
            SnapshotRecord.Image(content: row[0], origin: row[1] ?? "")
        }
    }

    /// Numbers of the snapshots that have a directory or a layer.
    package func directories() async throws -> Set<UInt64> {
        try await read { database in
            let sql: String = "SELECT id FROM live WHERE image IS NULL OR reference LIKE '% %'"
            return Set(try Int64.fetchAll(database, sql: sql).map { UInt64($0) })
        }
    }
}
