import ChunkCore
import HTTPTransfer
import Integrity
import OCISpec

/// What tells one content of a key from another. An ETag alone does not: it is no digest, and a writer can repeat it.
struct ObjectVersion: Codable, Equatable, Sendable {
    /// With its quotes.
    let eTag: String
    /// The text of `Last-Modified`.
    let modified: String
    /// Nil in a bucket without versioning.
    let id: String?

    /// Nil if the response lacks a usable ETag.
    init?(_ head: ResponseHead) {
        (eTag, modified) = (Self.quoted(head.first("ETag") ?? ""), head.first("Last-Modified") ?? "")
        // The version "null" is overwritten like an object without versions.
        id = head.first("x-amz-version-id").flatMap { $0 == "null" || $0.isEmpty ? nil : $0 }
        guard isValid else { return nil }
    }

    var isValid: Bool {
        eTag.utf8.count > 2
            && [eTag, modified, id ?? ""].allSatisfy {
                $0.utf8.count <= 1024 && $0.utf8.allSatisfy { (32..<127).contains($0) }
            }
    }

    static func quoted(_ eTag: String) -> String { "\"" + eTag.filter { $0 != "\"" } + "\"" }
}

/// One version of one object at one store. Value type.
struct BucketObject: Codable, Equatable, Sendable {
    /// A `BucketEndpoint`. Nil in a record that was restored from a manifest, like `version`.
    var endpoint: String?
    var region: String = ""
    let bucket: String
    let key: String
    let size: UInt64
    var version: ObjectVersion?

    /// What the indexer binds a digest to. AWS's partitions have separate buckets of the same name, so its region counts.
    var id: Digest {
        let place: [String] = [endpoint ?? "", endpoint == BucketEndpoint.aws ? region : "", bucket]
        let content: [String] = ["\(size)", version?.eTag ?? "", version?.modified ?? "", version?.id ?? ""]
        return SHA256.hash(Array((["chunkd object 1"] + place + content + [key]).joined(separator: "\0").utf8))
    }

    var name: String { OCISpecError.quote(path: "s3://\(bucket)/\(key)") }
}
