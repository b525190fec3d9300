package import ChunkCore
internal import GRDB

/// Repositories whose manifests name a layer. They are further sources for every image with that layer, and say nothing
/// about who may have an image.
extension Catalogue {
    /// Limits per layer and in total: 16,384 rows of about 250 bytes = 4 MB. The most recent rows are kept.
    package static let maxSourcesPerLayer: Int = 8
    package static let maxLayerSources: Int = 16_384

    /// The total is enforced once in so many new rows, since that counts them all.
    private static let trimInterval: Int64 = 256

    /// Notes that a registry has given a manifest with these layers for `HOST[:PORT]/REPOSITORY`.
    package func addSource(_ repository: String, of layers: [Digest]) async throws(CatalogueError) {
        try await write { database in
            let insert: Statement = try database.cachedStatement(
                sql: "INSERT OR REPLACE INTO layerSource (digest, repository) VALUES (?, ?)")
            let trim: Statement = try database.cachedStatement(
                sql: """
                    DELETE FROM layerSource WHERE digest = ?1 AND rowid NOT IN
                        (SELECT rowid FROM layerSource WHERE digest = ?1
                            ORDER BY rowid DESC LIMIT \(Self.maxSourcesPerLayer))
                    """)
            var isTotalDue: Bool = false
            for layer in layers {
                try insert.execute(arguments: [layer.hex, repository])
                if database.lastInsertedRowID.isMultiple(of: Self.trimInterval) { isTotalDue = true }
                try trim.execute(arguments: [layer.hex])
            }
            guard isTotalDue else { return }
            try database.execute(
                sql: """
                    DELETE FROM layerSource WHERE rowid <=
                        (SELECT rowid FROM layerSource ORDER BY rowid DESC LIMIT 1 OFFSET \(Self.maxLayerSources))
                    """)
        }
    }

    /// The repositories of those of these layers that have any, the most recent first.
    package func sources(of layers: Set<Digest>) async throws(CatalogueError) -> [Digest: [String]] {
        try await read { database in
            let statement: Statement = try database.cachedStatement(
                sql: "SELECT repository FROM layerSource WHERE digest = ? ORDER BY rowid DESC")
            var sources: [Digest: [String]] = [:]
            for layer in layers {
                let found: [String] = try String.fetchAll(statement, arguments: [layer.hex])
                if !found.isEmpty { sources[layer] = found }
            }
            return sources
        }
    }
}
