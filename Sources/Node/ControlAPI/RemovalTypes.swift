import ChunkCore

/// `POST /v1/images/remove`: removes one image, unless it is in use or pinned.
package struct RemoveImageRequest: Codable, Equatable, Sendable {
    /// A reference, a manifest digest, or a prefix of a manifest digest.
    package var reference: String

    package init(reference: String) { self.reference = reference }
}

/// Answer to `POST /v1/images/remove`.
package struct RemoveImageReply: Codable, Equatable, Sendable {
    package var reference: String
    package var manifestDigest: Digest
    package var freedBytes: UInt64

    package init(reference: String, manifestDigest: Digest, freedBytes: UInt64) {
        self.reference = reference
        self.manifestDigest = manifestDigest
        self.freedBytes = freedBytes
    }
}
