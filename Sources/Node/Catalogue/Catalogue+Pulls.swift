package import ChunkCore
internal import GRDB

/// containerd's last pull of a manifest or image index from one repository.
package struct CataloguePull: Equatable, Sendable {
    package struct Key: Hashable, Sendable {
        /// `HOST[:PORT]/REPOSITORY`.
        package let repository: String
        package let digest: Digest

        package init(_ repository: String, _ digest: Digest) {
            self.repository = repository
            self.digest = digest
        }
    }

    package let key: Key
    /// Unix time in seconds.
    package let pulledAt: Double
    /// Whether the repository is a source of the image's layers.
    package let isActive: Bool
    /// A JSON document; nil while the layers are not known.
    package let layers: String?

    package init(_ key: Key, pulledAt: Double, isActive: Bool, layers: String?) {
        self.key = key
        self.pulledAt = pulledAt
        self.isActive = isActive
        self.layers = layers
    }
}

extension Catalogue {
    /// The most recent pulls.
    package func pulls(limit: Int) async throws(CatalogueError) -> [CataloguePull] {
        try await read { database in
            try Row.fetchAll(database, sql: "SELECT * FROM pull ORDER BY pulledAt DESC LIMIT ?", arguments: [limit])
                .compactMap { row in
                    Digest(hex: row["digest"] as String).map {
                        CataloguePull(
                            CataloguePull.Key(row["repository"], $0), pulledAt: row["pulledAt"],
                            isActive: row["isActive"], layers: row["layers"])
                    }
                }
        }
    }

    /// Writes pulls, and removes those whose value is nil.
    package func update(pulls: [CataloguePull.Key: CataloguePull?]) async throws(CatalogueError) {
        try await write { database in
            for (key, pull) in pulls {
                guard let pull else {
                    try database.execute(
                        sql: "DELETE FROM pull WHERE repository = ? AND digest = ?",
                        arguments: [key.repository, key.digest.hex])
                    continue
                }
                try database.execute(
                    sql: "INSERT OR REPLACE INTO pull VALUES (?, ?, ?, ?, ?)",
                    arguments: [key.repository, key.digest.hex, pull.pulledAt, pull.isActive, pull.layers])
            }
        }
    }
}
