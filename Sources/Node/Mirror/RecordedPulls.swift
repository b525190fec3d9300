import ChunkCore
import Cluster
import OCISpec
import RegistryClient

/// The running pulls whose first request was answered from `RegistryRecords`. Their further requests do not wait for the
/// registry again. A value: time is an argument.
struct RecordedPulls {
    private struct Pull {
        let repository: String
        /// Nil for a public image.
        let access: Digest?
        /// The image that the pull has named, and the entries for this node that lead from there to a manifest.
        let chain: [RecordedImage]
        /// The documents that the client has yet to request.
        var due: Set<Digest>
        /// The config and the layers that the record opens.
        let blobs: Set<Digest>
        let began: Duration
        var lastUsed: Duration
    }

    private static let maxPulls = 128
    /// Time in which a client requests the documents of the image that it has resolved.
    private static let documentsTime: Duration = .seconds(60)

    private var pulls: [Pull] = []

    mutating func begin(_ chain: [RecordedImage], at repository: Reference, for access: Digest?, now: Duration) {
        var blobs: Set<Digest> = []
        if let leaf = chain.last, leaf.config != nil, case .manifest(let manifest)? = leaf.fetched?.document {
            blobs = Set([manifest.config.digest] + manifest.layers.map(\.digest).filter { leaf.key(of: $0) != nil })
        }
        let due = Set(chain.filter { $0.document != nil }.map(\.descriptor.digest))
        pulls = pulls.filter { now - $0.lastUsed < MirrorImageTable.trusted }.suffix(Self.maxPulls - 1)
        pulls.append(
            Pull(
                repository: repository.name, access: access, chain: chain, due: due, blobs: blobs, began: now,
                lastUsed: now))
    }

    mutating func end(at repository: Reference, for access: Digest?) {
        pulls.removeAll { $0.repository == repository.name && $0.access == access }
    }

    /// A document that one pull has yet to request, and that pull's image. The next pull asks the registry again.
    mutating func take(_ image: Reference, for access: Digest, now: Duration)
        -> (document: RecordedImage, leaf: RecordedImage, isPublic: Bool)?
    {
        guard let digest = image.digest,
            let index = pulls.lastIndex(where: {
                $0.repository == image.name && $0.access ?? access == access && $0.due.contains(digest)
                    && now - $0.began < Self.documentsTime
            }), let document = pulls[index].chain.first(where: { $0.descriptor.digest == digest }),
            let leaf = pulls[index].chain.last
        else { return nil }
        pulls[index].due.remove(digest)
        return (document, leaf, pulls[index].access == nil)
    }

    /// The image whose record has the blob for this access, or with nil for anonymous pulls.
    mutating func image(with blob: Digest, at repository: Reference, for access: Digest?, now: Duration)
        -> RecordedImage?
    {
        guard let index = pulls.lastIndex(where: { $0.access == access && Self.opens($0, blob, repository, now) })
        else {
            return nil
        }
        pulls[index].lastUsed = now
        return pulls[index].chain.last
    }

    /// Whether some credentials would get this document or blob.
    func isPrivate(_ digest: Digest, at repository: Reference, now: Duration) -> Bool {
        pulls.contains { $0.access != nil && Self.opens($0, digest, repository, now, orDocument: true) }
    }

    private static func opens(
        _ pull: Pull, _ digest: Digest, _ repository: Reference, _ now: Duration, orDocument: Bool = false
    ) -> Bool {
        pull.repository == repository.name && now - pull.lastUsed < MirrorImageTable.trusted
            && (pull.blobs.contains(digest) || orDocument && pull.due.contains(digest))
    }
}
