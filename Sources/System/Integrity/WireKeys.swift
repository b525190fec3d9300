import COpenSSL
import ChunkCore

/// The key of an image that needed credentials. The image's ids and names among peers are made with it.
///
/// SHA-256("chunkd manifest 1\0" + manifest bytes). Any reader of a pod description may know the digest of a manifest.
/// The registry gives the manifest's bytes only to clients that may pull the image.
package struct ManifestKey: Sendable, Equatable {
    let bytes: [UInt8]

    /// Derives the key from the manifest as the registry gave it.
    package init(manifest: [UInt8]) {
        var hasher = SHA256()
        Array("chunkd manifest 1\0".utf8).withUnsafeBytes { hasher.update($0) }
        manifest.withUnsafeBytes { hasher.update($0) }
        bytes = hasher.finalize().rawBytes
    }

    /// HMAC-SHA256 (RFC 2104) under this key.
    func authenticate(_ message: [UInt8]) -> WireID {
        var tag = [UInt8](repeating: 0, count: WireID.byteCount)
        var length: UInt32 = 0
        let result = HMAC(
            EVP_sha256(), bytes, Int32(bytes.count), message, message.count, &tag, &length)
        // Fails only when memory is exhausted or libcrypto is broken: trap, never go on with another id.
        guard result != nil, length == UInt32(WireID.byteCount), let id = WireID(rawBytes: tag) else {
            fatalError("libcrypto cannot compute HMAC-SHA256")
        }
        return id
    }
}

extension ManifestKey: CustomStringConvertible {
    /// The key itself is never printed, since it is a secret of the nodes that may pull the image.
    package var description: String { "manifest key" }
}

extension WireID {
    /// The id of a blob in gossip: SHA-256("chunkd blob 1\0" + blob digest + index digest), or HMAC("chunkd blob 2\0" +
    /// the same digests) under `key` for an image that needed credentials. The id covers both digests, because an index
    /// decides which bytes are a blob's (docs/internals/formats/store.md, "Residency map").
    package static func blob(_ blob: Digest, index: Digest, key: ManifestKey?) -> WireID {
        subject("blob", blob.rawBytes + index.rawBytes, key)
    }

    /// The id of an OCI image in gossip: SHA-256("chunkd whole image 1\0" + manifest digest), or HMAC("chunkd
    /// whole image 2\0" + the same digest) under `key` for an image that needed credentials.
    package static func partSet(_ manifest: Digest, key: ManifestKey?) -> WireID {
        subject("whole image", manifest.rawBytes, key)
    }

    /// The id of an OCI image whose layers are pulled whole, piece by piece. It is made like that of an OCI
    /// image, with "chunkd layers".
    package static func layers(_ manifest: Digest, key: ManifestKey?) -> WireID {
        subject("layers", manifest.rawBytes, key)
    }

    /// The digest from which the names of a piece of a compressed layer are made: SHA-256("chunkd piece 1\0" + layer
    /// digest + the piece's number in the layer, big-endian). It says nothing of the piece's bytes.
    package static func piece(_ number: UInt32, of layer: Digest) -> Digest {
        let bytes = stride(from: 24, through: 0, by: -8).map { UInt8(truncatingIfNeeded: number >> UInt32($0)) }
        return SHA256.hash(Array("chunkd piece 1\0".utf8) + layer.rawBytes + bytes)
    }

    /// Makes the id of a blob or an image. Keyed ids have version 2. Nodes that use version 1 ask for private content
    /// by names that any node can repeat, so they and this node must not find each other.
    private static func subject(_ kind: String, _ digests: [UInt8], _ key: ManifestKey?) -> WireID {
        guard let key else { return WireID(SHA256.hash(Array("chunkd \(kind) 1\0".utf8) + digests)) }
        return key.authenticate(Array("chunkd \(kind) 2\0".utf8) + digests)
    }

    /// The name by which `asker` asks `supplier` for a chunk, a part of an image or a layer: its digest, or, under `key`,
    /// HMAC("chunkd name 2\0" + digest + asker + "\0" + supplier).
    ///
    /// Each side knows the other's node name from its certificate. So a node that repeats a name which it received gets
    /// nothing for it, since it is another asker.
    package static func name(
        of digest: Digest, key: ManifestKey?, asker: NodeName, supplier: NodeName
    ) -> WireID {
        guard let key else { return WireID(digest) }
        // Node names hold no zero byte, so no two pairs give the same message.
        let pair = Array(asker.text.utf8) + [0] + Array(supplier.text.utf8)
        return key.authenticate(Array("chunkd name 2\0".utf8) + digest.rawBytes + pair)
    }
}
