package import ChunkModel
internal import GRDB

/// Repositories whose manifests name a layer. They are further sources for every image with that layer, and say nothing
/// about who may have an image.
extension Catalogue {
    /// Limits per layer and in total: 16,384 rows of about 250 bytes = 4 MB. The most recent rows are kept.
    package static let maxSourcesPerLayer: Int = 8
    package static let maxLayerSources: Int = 16_384

    /// Notes that a registry has given a manifest with these layers for `HOST[:PORT]/REPOSITORY`.
    package func addSource(_ repository: String, of layers: [Digest]) async throws(CatalogueError) {
        try await write { database in
            for layer in layers {
                try database.execute(
                    sql: """
                        INSERT OR REPLACE INTO layerSource (digest, repository) VALUES (:digest, :repository);
                        DELETE FROM layerSource WHERE digest = :digest AND rowid NOT IN
                            (SELECT rowid FROM layerSource WHERE digest = :digest
                                ORDER BY rowid DESC LIMIT \(Self.maxSourcesPerLayer))
                        """,
                    arguments: ["digest": layer.hex, "repository": repository])
            }
            try database.execute(
                sql: """
                    DELETE FROM layerSource WHERE rowid <=
                        (SELECT rowid FROM layerSource ORDER BY rowid DESC LIMIT 1 OFFSET \(Self.maxLayerSources))
                    """)
        }
    }

    /// The repositories of each layer, the most recent first.
    package func layerSources() async throws(CatalogueError) -> [Digest: [String]] {
        try await read { database in
            var sources: [Digest: [String]] = [:]
            for row in try Row.fetchAll(database, sql: "SELECT digest, repository FROM layerSource ORDER BY rowid DESC")
            {
                if let digest = Digest(hex: row[0] as String) { sources[digest, default: []].append(row[1]) }
            }
            return sources
        }
    }
}
