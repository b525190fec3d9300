import ChunkCore

/// Where the Hub has each file, by its SHA-256 in hexadecimal: docs/internals/formats/models.md, "Hub records".
package typealias HubRecords = RepositoryRecords<HubLocation>

package struct HubLocation: RepositoryRecord {
    /// Nil for the node's Hub, whatever its current address.
    var endpoint: String?
    var commit: String
    /// Nil for the files that the `hub-cache` layout adds.
    var path: String?
    var size: UInt64
    var gitID: String?
    package var serial: Int = 0

    /// JSON escapes slashes.
    package var cost: Int { 256 + 2 * ((endpoint?.utf8.count ?? 0) + (path?.utf8.count ?? 0)) }
}

extension RepositoryRecords where Record == HubLocation {
    func location(of digest: Digest, in repository: String) async -> HubLocation? {
        await all(of: repository)[digest.hex]
    }

    /// The largest LFS file at the node's Hub, and its SHA-256.
    func largeFile(of repository: String) async -> (String, HubLocation)? {
        let files = await all(of: repository).filter {
            $1.gitID == nil && $1.path != nil && $1.endpoint == nil && $1.size > 0
        }
        return files.max { $0.value.size < $1.value.size }.map { ($0.key, $0.value) }
    }

    /// The small files that have been verified before, by git id.
    func smallFiles(of repository: String) async -> [String: FileContent] {
        var known: [String: FileContent] = [:]
        for (hex, location) in await all(of: repository) {
            guard let id = location.gitID, let digest = Digest(hex: hex) else { continue }
            known[id] = FileContent(digest: digest, size: location.size)
        }
        return known
    }
}
